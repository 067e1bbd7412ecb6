//! Tests of revocations with old, foreign and damaged files.

use super::*;

fn first_list_in(folder: &Path) -> CertificateRevocationListDer<'static> {
    CertificateRevocationListDer::from_pem_file(folder.join(Tls::REVOKED)).unwrap()
}

fn revocations_in(folder: &Path) -> usize {
    let der = first_list_in(folder);
    parse_x509_crl(&der).unwrap().1.iter_revoked_certificates().count()
}

/// Symptom: after one list from a clock that was ahead, the nodes refused all later revocations.
#[test]
fn the_number_of_the_revocation_list_rises_even_if_the_clock_goes_back() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path()).unwrap();
    authority.issue("thief", &[], Duration::from_hours(1)).unwrap();
    let path = folder.path().join(Tls::REVOKED);
    let earlier_list = read_file(&path).unwrap();
    let tomorrow = SystemClock.wall() + Duration::from_hours(24);
    authority
        .publish_revoked(&authority.records().unwrap(), tomorrow)
        .unwrap();
    replace(&path, &(earlier_list + &read_file(&path).unwrap())).unwrap();
    authority.revoke("thief").unwrap();
    assert_eq!(number_of(&first_list_in(folder.path())), Some(millis(tomorrow) + 1));
    std::fs::remove_file(path).unwrap();
    authority.revoke("thief").unwrap();
    assert_eq!(number_of(&first_list_in(folder.path())), Some(millis(tomorrow) + 2));
}

/// Symptom: during a change of the CA, a revocation removed the list of the other CA. Running nodes refused the new
/// file, and a node that started with it accepted the certificates that the other CA had revoked.
#[test]
fn a_revocation_keeps_the_list_of_another_ca_as_long_as_that_is_trusted() {
    let [own, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    for folder in [&own, &other] {
        let authority = Authority::create(folder.path()).unwrap();
        authority.issue("thief", &[], Duration::from_hours(1)).unwrap();
    }
    let read = |folder: &Path, name| read_file(&folder.join(name)).unwrap();
    let (own_ca, other_list) = (read(own.path(), Tls::CA), read(other.path(), Tls::REVOKED));
    for name in [Tls::CA, Tls::REVOKED] {
        replace(
            &own.path().join(name),
            &(read(other.path(), name) + &read(own.path(), name)),
        )
        .unwrap();
    }
    let lists_after_revoke = || {
        Authority::open(own.path()).unwrap().revoke("thief").unwrap();
        let text = read(own.path(), Tls::REVOKED);
        assert_eq!(text, read(&own.path().join("thief"), Tls::REVOKED));
        (text.matches("BEGIN").count(), text.contains(&other_list))
    };
    assert_eq!([lists_after_revoke(), lists_after_revoke()], [(2, true); 2]);
    replace(&own.path().join(Tls::CA), &own_ca).unwrap();
    assert_eq!(lists_after_revoke(), (1, false));
}

/// The certificate of an intermediate CA is not in `ca.crt`.
#[test]
fn a_revocation_keeps_the_list_of_an_intermediate_ca() {
    let [own, root, intermediate] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    for folder in [&own, &root, &intermediate] {
        let authority = Authority::create(folder.path()).unwrap();
        authority.issue("thief", &[], Duration::from_hours(1)).unwrap();
    }
    let read = |folder: &Path, name| read_file(&folder.join(name)).unwrap();
    for (other, name) in [(&root, Tls::CA), (&intermediate, Tls::REVOKED)] {
        let both = read(own.path(), name) + &read(other.path(), name);
        replace(&own.path().join(name), &both).unwrap();
    }
    Authority::open(own.path()).unwrap().revoke("thief").unwrap();
    assert!(read(own.path(), Tls::REVOKED).contains(&read(intermediate.path(), Tls::REVOKED)));
}

/// Symptom: after an old copy of the records was put back, the next revocation made revoked certificates valid
/// again.
#[test]
fn a_revocation_stays_although_the_records_have_lost_it() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path()).unwrap();
    for name in ["first", "second"] {
        authority.issue(name, &[], Duration::from_hours(1)).unwrap();
    }
    let path = folder.path().join(Tls::REVOKED);
    let (old_records, old_list) = (authority.records().unwrap(), read_file(&path).unwrap());
    authority.revoke("first").unwrap();
    authority.save(&old_records).unwrap();
    replace(&path, &old_list).unwrap();
    for _ in 0..2 {
        authority.revoke("second").unwrap();
        assert_eq!(revocations_in(folder.path()), 2);
    }
}

/// Symptom: a list that was put into the folder of a client got the certificate of a node revoked.
#[test]
fn a_list_that_another_key_has_signed_does_not_count() {
    let [own, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [authority, mut forger] = [&own, &other].map(|folder| Authority::create(folder.path()).unwrap());
    for name in ["victim", "thief"] {
        authority.issue(name, &[], Duration::from_hours(1)).unwrap();
    }
    forger.issuer = Issuer::from_ca_cert_der(&authority.certificate, new_key().unwrap()).unwrap();
    let mut records = authority.records().unwrap();
    records[0].revoked_at = Some(0);
    let tomorrow = SystemClock.wall() + Duration::from_hours(24);
    forger.publish_revoked(&records, tomorrow).unwrap();
    let forged = read_file(&other.path().join(Tls::REVOKED)).unwrap();
    replace(&own.path().join("thief").join(Tls::REVOKED), &forged).unwrap();
    authority.revoke("thief").unwrap();
    assert_eq!(revocations_in(own.path()), 1);
    assert!(number_of(&first_list_in(own.path())) < Some(millis(tomorrow)));
}

/// Symptom: the holder of a certificate could prevent its revocation with a huge file.
#[test]
fn a_list_above_the_limit_for_files_is_not_read() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path()).unwrap();
    let thief = authority.issue("thief", &[], Duration::from_hours(1)).unwrap();
    let (path, folders) = (thief.join(Tls::REVOKED), BTreeSet::from([thief]));
    assert_eq!(authority.own_lists(&folders).len(), 1);
    let padding = " ".repeat(crate::limits::SECURITY_FILE_BYTES_MAX);
    replace(&path, &(read_file(&path).unwrap() + &padding)).unwrap();
    assert_eq!(authority.own_lists(&folders).len(), 0);
}

/// Symptom: with a damaged list and an old copy of the records, revoked certificates became valid again.
#[test]
fn a_damaged_list_of_the_ca_is_not_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path()).unwrap();
    authority.issue("thief", &[], Duration::from_hours(1)).unwrap();
    let path = folder.path().join(Tls::REVOKED);
    let list = read_file(&path).unwrap();
    let huge = " ".repeat(crate::limits::SECURITY_FILE_BYTES_MAX + 1);
    let cut = &list[..list.len() - 40];
    // During a change of the CA, the file has two lists.
    let second_is_cut = list.clone() + cut;
    let second_is_zeros = list.clone() + &"\0".repeat(list.len());
    for damaged in [
        "",
        cut,
        &second_is_cut,
        &second_is_zeros,
        &list.replace('A', "B"),
        &huge,
    ] {
        replace(&path, damaged).unwrap();
        assert!(authority.revoke("thief").unwrap_err().message.contains(Tls::REVOKED));
        assert!(std::fs::read_to_string(&path).unwrap() == damaged);
    }
    replace(&path, &(list + "\n# ---------- a comment\n")).unwrap();
    authority.revoke("thief").unwrap();
}

#[test]
fn a_folder_that_cannot_take_the_list_does_not_keep_it_from_the_others() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path()).unwrap();
    let [first, last] = ["a", "z"].map(|name| authority.issue(name, &[], Duration::from_hours(1)).unwrap());
    std::fs::remove_file(first.join(Tls::REVOKED)).unwrap();
    std::fs::create_dir(first.join(Tls::REVOKED)).unwrap();
    assert!(authority.revoke("a").is_err());
    assert_eq!(revocations_in(&last), 1);
}
