//! `cargo sim regressions`: runs stored plans that once found a bug in kapu or in the simulation.
//!
//! A plan stays valid when the code changes, while its seed may draw other faults. Beside each plan is its story: the
//! symptom as a headline, then cause and fix. It is not enough that the run passes: the event that caused the bug must
//! still happen in it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use crate::mutants::copy::root;
use crate::process::{LIMIT_S, Request};
use crate::report::Run;
use crate::say::say;
use crate::swarm::{FAILED, describe};

/// A stored plan.
struct Regression {
    /// The name of its files, without the extension.
    name: &'static str,
    story: &'static str,
    /// The count or the fault that must not be zero in the run.
    turns_on: &'static str,
}

/// The plans and stories in `regressions/`.
macro_rules! regressions {
    ($($name:literal turns on $what:literal,)*) => {
        [$(Regression {
            name: $name,
            story: include_str!(concat!("regressions/", $name, ".md")),
            turns_on: $what,
        },)*]
    };
}

const REGRESSIONS: [Regression; 14] = regressions![
    "corrupt_disk_copied" turns on "faults_skipped",
    "last_member_on_old_disk" turns on "faults_skipped",
    "two_members_moved_at_once" turns on "move",
    "old_disk_started_often" turns on "disks_refused",
    "restarted_during_removal" turns on "removed_nodes_ended",
    "level_rose_during_removal" turns on "removed_nodes_ended",
    "removed_node_on_wiped_disk" turns on "move_all",
    "lease_read_from_deposed_leader" turns on "stall_sync",
    "refused_by_a_node_with_an_old_map" turns on "leave",
    "moved_with_old_addresses" turns on "move",
    "moved_while_the_leader_moved" turns on "move",
    "moved_during_rolling_restart" turns on "move",
    "failed_record_survived" turns on "false_refusal",
    "hung_disk_worked_meanwhile" turns on "remove_wrong",
];

/// `cargo sim regressions`
#[derive(Clone, Debug, clap::Args)]
pub struct Regressions {
    /// Only the plans whose names contain this text
    #[arg(value_name = "NAME", default_value = "")]
    pub name: String,
}

impl Regressions {
    /// Runs the plans one after another and prints the results.
    #[must_use]
    pub fn execute(&self) -> ExitCode {
        let chosen: Vec<_> = REGRESSIONS.iter().filter(|one| one.name.contains(&self.name)).collect();
        if chosen.is_empty() {
            eprintln!("kapu-sim: there is no regression with {:?} in its name", self.name);
            return ExitCode::from(2);
        }
        let mut failed = 0;
        for regression in chosen {
            match regression.play() {
                Ok(words) => say(format_args!(
                    "{}: {words}\n    {}",
                    regression.name,
                    regression.headline()
                )),
                Err(why) => {
                    failed += 1;
                    say(format_args!("{}: FAILED\n{}", regression.name, why.trim_start()));
                }
            }
        }
        ExitCode::from(u8::from(failed > 0))
    }
}

impl Regression {
    fn headline(&self) -> &str {
        self.story.lines().next().unwrap_or_default()
    }

    /// The file with the plan, relative to the root of the repository.
    fn plan(&self) -> String {
        format!("sim/src/regressions/{}.json", self.name)
    }

    /// The command that repeats the run.
    fn again(&self) -> String {
        format!("cargo sim run --plan {}", self.plan())
    }

    /// Where a failed run leaves its page.
    fn kept(&self) -> PathBuf {
        Path::new(FAILED).join(self.name)
    }

    /// Runs the plan in its own process. Returns a description of the result or of the failure.
    fn play(&self) -> Result<String, String> {
        let request = Request {
            plan: Some(root().join(self.plan())),
            keep: Some(self.kept()),
            limit: Duration::from_secs(LIMIT_S),
            ..Request::default()
        };
        self.evaluate(&request.run())
    }

    fn evaluate(&self, run: &Run) -> Result<String, String> {
        let counts = &run.report.counts;
        let of = |counts: &BTreeMap<String, u64>| counts.get(self.turns_on).copied();
        let times = of(&counts.others).or_else(|| of(&counts.faults)).unwrap_or_default();
        if run.report.verdict.is_failure() {
            let page = self.kept().with_added_extension("html");
            Err(format!("{}    page: {}", describe(run, &self.again()), page.display()))
        } else if times == 0 {
            let (what, again) = (self.turns_on, self.again());
            Err(format!("the plan is outdated: {what} did not happen    {again}"))
        } else {
            Ok(format!("{:?}, {} {times}", run.report.verdict, self.turns_on).to_lowercase())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ffi::OsStr;

    use super::*;
    use crate::report::{Report, Verdict};

    fn ran(verdict: Verdict, count: u64) -> Run {
        let mut report = Report {
            verdict,
            ..Report::default()
        };
        report.counts.others.insert(REGRESSIONS[0].turns_on.to_owned(), count);
        Run {
            report,
            last_output: String::new(),
        }
    }

    #[test]
    fn every_stored_plan_is_in_the_list_and_has_a_story() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/regressions");
        let files = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        let plans = files.filter(|path| path.extension() == Some(OsStr::new("json")));
        let kept: BTreeSet<_> = plans.map(|path| path.file_stem().unwrap().to_owned()).collect();
        let played = REGRESSIONS.iter().map(|one| one.name.into()).collect();
        assert_eq!(kept, played);
        for one in &REGRESSIONS {
            assert!(
                !one.headline().is_empty() && one.story.contains("Cause:") && one.story.contains("Fix:"),
                "{}",
                one.name
            );
            let plan = std::fs::read_to_string(root().join(one.plan())).unwrap();
            crate::plan::Plan::from_json(&plan).unwrap();
        }
    }

    #[test]
    fn a_run_that_fails_or_is_outdated_has_failed() {
        let one = &REGRESSIONS[0];
        assert_eq!(one.evaluate(&ran(Verdict::Pass, 3)).unwrap(), "pass, faults_skipped 3");
        assert!(
            one.evaluate(&ran(Verdict::Pass, 0))
                .unwrap_err()
                .contains("did not happen")
        );
        assert!(one.evaluate(&ran(Verdict::Fail, 3)).is_err());
        assert!(one.evaluate(&ran(Verdict::Hang, 3)).is_err());
    }
}
