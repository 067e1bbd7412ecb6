//! `cargo sim run`: one run, from a seed or from a plan in a file.
//!
//! It prints the options before the run, and the command that repeats the run at the end.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use madsim::runtime::Runtime;

use crate::checkers;
use crate::evidence::Evidence;
use crate::mutants::copy;
use crate::page::{Files, Page};
use crate::plan::Plan;
use crate::process::{self, BROKEN, LIMIT_S, Stopwatch};
use crate::report::{Finding, Report, Verdict};
use crate::say::say;
use crate::scenario::{self, RunResult};
use crate::trace::Trace;
use crate::verdict;
use crate::watchdog::{Watchdog, processor_time};

/// The size of a main thread's stack.
const STACK_BYTES: usize = 8 * 1024 * 1024;

/// `cargo sim run`
#[derive(Clone, Debug, clap::Args)]
pub struct Run {
    /// The seed
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Runs this plan instead of the one that the seed draws
    #[arg(long, value_name = "FILE")]
    pub plan: Option<PathBuf>,
    /// Writes the plan to this file and does not run it
    #[arg(long, value_name = "FILE")]
    pub print_plan: Option<PathBuf>,
    /// Writes the operations on locks with one holder to this file, one JSON object per line
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Writes every event, one JSON object a line
    #[arg(long, value_name = "FILE")]
    pub trace: Option<PathBuf>,
    /// The page and the plan for people
    #[command(flatten)]
    pub files: Files,
    /// Runs with this bug from sim/mutants
    #[arg(long, value_name = "NAME")]
    pub mutant: Option<String>,
    /// Ends the run after this processor time, in seconds
    #[arg(long, default_value_t = LIMIT_S)]
    pub limit_s: u64,
    /// The output format: text, or one JSON object in the last line
    #[arg(long, value_name = "FORMAT", default_value = "text", value_parser = ["text", "json"])]
    pub output: String,
}

/// The reason why nothing was run, and the exit code.
type Refused = (String, u8);

impl Run {
    /// Runs the command and prints the result.
    #[must_use]
    pub fn execute(&self) -> ExitCode {
        if let Some(name) = self.mutant.as_deref().filter(|name| !copy::is_running(name)) {
            return run_with_mutant(name);
        }
        match self.run() {
            Ok(code) => ExitCode::from(code),
            Err((why, code)) => {
                eprintln!("kapu-sim: {why}");
                ExitCode::from(code)
            }
        }
    }

    fn run(&self) -> Result<u8, Refused> {
        let plan = self.plan().map_err(|why| (why, 2))?;
        if let Some(path) = &self.print_plan {
            write(path, &plan.to_json())?;
            return Ok(0);
        }
        self.announce(&plan);
        let trace = Trace::new(self.trace.as_deref()).map_err(|error| (format!("the trace: {error}"), 2))?;
        if self.files.need_page() {
            trace.keep();
        }
        let watch = Stopwatch::start();
        let watchdog = Watchdog::start(
            trace.clone(),
            Duration::from_secs(self.limit_s),
            self.on_hang(&plan, &trace),
        );
        let played = {
            let (plan, trace) = (plan.clone(), trace.clone());
            simulate(plan.options.seed, || scenario::play(plan, trace))
        };
        watchdog.simulation_is_over();
        let result = match played {
            Ok(result) => result,
            Err(refused) => {
                self.write_unfinished(&plan, &trace, Verdict::Broken, &refused.0);
                return Err(refused);
            }
        };
        let report = report(&plan, &result, &trace, watch);
        let page = Page {
            plan: &plan,
            report: &report,
            command: &self.command(),
            trace: &trace.kept(),
            evidence: &result.evidence,
            activities: &result.activities,
        };
        self.files.write(&page).map_err(|error| (error, BROKEN))?;
        trace
            .finish()
            .map_err(|error| (format!("the trace: {error}"), BROKEN))?;
        if let Some(path) = &self.history {
            let mut lines = Vec::new();
            crate::history::write_jsonl(&mut lines, &result.evidence.operations)
                .map_err(|error| (error.to_string(), BROKEN))?;
            write(path, &String::from_utf8_lossy(&lines))?;
        }
        self.print(&report);
        Ok(report.exit_code())
    }

    /// Writes the page of a run that hangs.
    fn on_hang(&self, plan: &Plan, trace: &Trace) -> impl Fn(&str) + Send + use<> {
        let (run, plan, trace) = (self.clone(), plan.clone(), trace.clone());
        move |why| run.write_unfinished(&plan, &trace, Verdict::Hang, why)
    }

    /// Writes the page of a run without a result. It contains only what is in the trace.
    fn write_unfinished(&self, plan: &Plan, trace: &Trace, verdict: Verdict, why: &str) {
        let finding = Finding {
            checker: "run".to_owned(),
            message: why.to_owned(),
            ..Finding::default()
        };
        let report = Report {
            seed: plan.options.seed,
            verdict,
            violations: vec![finding],
            ..Report::default()
        };
        let page = Page {
            plan,
            report: &report,
            command: &self.command(),
            trace: &trace.kept(),
            evidence: &Evidence::default(),
            activities: &[],
        };
        if let Err(error) = self.files.write(&page) {
            eprintln!("kapu-sim: {error}");
        }
    }

    fn plan(&self) -> Result<Plan, String> {
        let Some(path) = &self.plan else {
            return Ok(Plan::draw(self.seed));
        };
        let text = std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
        Plan::from_json(&text).map_err(|error| format!("{}: {error}", path.display()))
    }

    fn announce(&self, plan: &Plan) {
        if self.output == "text" {
            say(format_args!("{:>16}  {}", "seed", plan.options.seed));
            plan.options.lines().iter().for_each(say);
            say(format_args!("{:>16}  {} planned", "faults", plan.faults.len()));
        }
    }

    fn print(&self, report: &Report) {
        if self.output == "json" {
            say(report.to_json());
        } else {
            report.lines().iter().for_each(say);
            say(format_args!("again: {}", self.command()));
        }
    }

    /// The command that repeats the run.
    fn command(&self) -> String {
        let what = match &self.plan {
            Some(path) => format!("--plan {}", path.display()),
            None => format!("--seed {}", self.seed),
        };
        match &self.mutant {
            Some(name) => format!("cargo sim run {what} --mutant {name}"),
            None => format!("cargo sim run {what}"),
        }
    }
}

/// Runs the same command in the program that has the mutant `name`.
fn run_with_mutant(name: &str) -> ExitCode {
    match copy::build(Some(name)) {
        Ok(_) => {
            let arguments = std::env::args_os().skip(1);
            ExitCode::from(process::run_to_end(copy::program(name).args(arguments)))
        }
        Err(reason) => {
            eprintln!("kapu-sim: {reason}");
            ExitCode::from(2)
        }
    }
}

pub(crate) fn write(path: &Path, text: &str) -> Result<(), Refused> {
    let written = std::fs::File::create(path).and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| (format!("{}: {error}", path.display()), BROKEN))
}

/// Runs the whole simulation on a new thread. madsim seeds the order of std's hash maps for its thread, and can do
/// that only before the first map is created there.
#[expect(clippy::disallowed_methods, reason = "it is the only thread that the simulation has")]
pub(crate) fn simulate<F: Future<Output: Send + 'static>>(
    seed: u64,
    play: impl FnOnce() -> F + Send + 'static,
) -> Result<F::Output, Refused> {
    let simulate = move || Runtime::with_seed_and_config(seed, madsim::Config::default()).block_on(play());
    let thread = std::thread::Builder::new()
        .name("simulation".to_owned())
        .stack_size(STACK_BYTES);
    let played = thread
        .spawn(simulate)
        .map_err(|error| (error.to_string(), BROKEN))?
        .join();
    played.map_err(|_| ("the harness itself panicked".to_owned(), BROKEN))
}

fn report(plan: &Plan, remains: &RunResult, trace: &Trace, watch: Stopwatch) -> Report {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let before = processor_time();
    let (violations, figures) = checkers::evaluate(&remains.evidence);
    let after = processor_time();
    let violations: Vec<_> = violations.into_iter().map(Finding::from).collect();
    let mut counts = remains.counts.clone();
    counts.others.extend(figures.numbers());
    Report {
        seed: plan.options.seed,
        verdict: verdict::evaluate(&violations, &counts),
        violations,
        sometimes: verdict::sometimes(&counts),
        counts,
        trace_hash: format!("{:016x}", trace.hash()),
        events: trace.events(),
        simulated_ms: millis(remains.simulated),
        wall_ms: millis(watch.elapsed()),
        processor_ms: millis(after),
        checking_ms: millis(after.saturating_sub(before)),
    }
}
