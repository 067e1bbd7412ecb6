//! Tests of the faults of the simulated disk.

use super::*;

const SECTOR: usize = 512;

fn disk_state(seed: u64) -> DiskState {
    DiskState::new(1, seed, Trace::new(None).unwrap())
}

/// Writes four unsynced sectors over a synced one, crashes, and returns the first byte of each sector.
fn survivors(seed: u64) -> Vec<u8> {
    let disk_state = disk_state(seed);
    let file = disk_state.boot().open("f").unwrap();
    file.write(0, &[1; SECTOR]).unwrap();
    file.sync_data().unwrap();
    file.write(0, &[2; 4 * SECTOR]).unwrap();
    disk_state.crash();
    let again = disk_state.boot().open("f").unwrap();
    let mut bytes = vec![0; usize::try_from(again.len().unwrap()).unwrap()];
    again.read(0, &mut bytes).unwrap();
    assert!(
        bytes
            .chunks(SECTOR)
            .all(|sector| sector.iter().all(|byte| *byte == sector[0]))
    );
    bytes.chunks(SECTOR).map(|sector| sector[0]).collect()
}

#[test]
fn a_crash_keeps_synced_data_and_any_subset_of_the_rest() {
    let seen: std::collections::BTreeSet<_> = (0..200).map(survivors).collect();
    assert!(seen.iter().all(|sectors| sectors[0] == 1 || sectors[0] == 2));
    assert!(
        seen.contains(&vec![1]) && seen.contains(&vec![2; 4]),
        "all or nothing happens too"
    );
    assert!(
        seen.contains(&vec![1, 0, 2]),
        "a hole, and a tail that is gone: {seen:?}"
    );
}

#[test]
fn a_handle_of_an_earlier_process_fails() {
    let disk_state = disk_state(1);
    let file = disk_state.boot().open("f").unwrap();
    disk_state.crash();
    assert!(file.write(0, b"x").is_err() && file.sync_data().is_err() && file.len().is_err());
    let file = disk_state.boot().open("f").unwrap();
    let _next = disk_state.boot();
    assert!(file.sync_data().is_err(), "also without a crash");
}

#[test]
fn a_failed_sync_saves_nothing() {
    let disk_state = disk_state(1);
    let file = disk_state.boot().open("f").unwrap();
    disk_state.set_faults(|faults| faults.sync_fails = true);
    file.write(0, b"x").unwrap();
    assert!(file.sync_data().is_err());
    assert_eq!(disk_state.done().errors, 1);
    let copy = disk_state.durable_copy();
    assert_eq!(copy.boot().open("f").unwrap().len().unwrap(), 0);
}

#[test]
fn writes_to_a_full_disk_fail_until_there_is_space() {
    let disk_state = disk_state(1);
    let file = disk_state.boot().open("f").unwrap();
    disk_state.set_faults(|faults| faults.is_full = true);
    assert_eq!(file.write(0, b"x").unwrap_err().kind(), io::ErrorKind::StorageFull);
    disk_state.heal();
    file.write(0, b"x").unwrap();
}

/// Syncs three sectors one after the other, leaves a fourth one empty, and returns the content of the file.
fn three_syncs(disk_state: &DiskState) -> Vec<u8> {
    let file = disk_state.boot().open("f").unwrap();
    file.set_len(4 * SECTOR as u64).unwrap();
    for sector in 0..3 {
        file.write(sector * SECTOR as u64, &[7; SECTOR]).unwrap();
        file.sync_data().unwrap();
    }
    content(disk_state)
}

fn content(disk_state: &DiskState) -> Vec<u8> {
    let file = disk_state.boot().open("f").unwrap();
    let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
    file.read(0, &mut bytes).unwrap();
    bytes
}

#[test]
fn bits_flip_only_in_old_and_used_sectors() {
    let mut rotten = 0;
    for choice in 0..200 {
        let disk_state = disk_state(1);
        let before = three_syncs(&disk_state);
        let sectors = disk_state.rot(choice);
        let after = content(&disk_state);
        let bits: u32 = before.iter().zip(&after).map(|(a, b)| (a ^ b).count_ones()).sum();
        assert_eq!(u64::from(bits), sectors, "a bit in each");
        assert_eq!(
            before[SECTOR..],
            after[SECTOR..],
            "what was written last, and what is empty"
        );
        rotten += sectors;
    }
    assert!(rotten > 0);
}

#[test]
fn a_copy_gets_one_flipped_bit_in_the_last_writes() {
    let disk_state = disk_state(1);
    let before = three_syncs(&disk_state);
    let mut sectors = std::collections::BTreeSet::new();
    for seed in 0..20 {
        let (_, copy) = disk_state.copies_with_last_write_flipped(seed).remove(0);
        let after = content(&copy);
        let changed: Vec<_> = (0..before.len()).filter(|at| before[*at] != after[*at]).collect();
        assert_eq!(changed.len(), 1);
        sectors.insert(changed[0] / SECTOR);
    }
    assert_eq!(sectors, [1, 2].into());
    assert_eq!(content(&disk_state), before);
}

#[test]
fn another_image_replaces_the_whole_content() {
    let disk_state = disk_state(1);
    let before = three_syncs(&disk_state);
    let image = disk_state.image();
    let file = disk_state.boot().open("f").unwrap();
    file.write(0, b"later").unwrap();
    file.sync_data().unwrap();
    disk_state.replace(image);
    assert!(file.sync_data().is_err(), "the handle is dead");
    assert_eq!(content(&disk_state), before);
    disk_state.replace(Image::default());
    assert_eq!(disk_state.boot().open("f").unwrap().len().unwrap(), 0);
}
