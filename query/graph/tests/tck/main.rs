//! Runs openCypher's Technology Compatibility Kit (TCK), and tests what it does not cover.
//!
//! `PYRALOG_SUITES` names the directory with the unpacked public suites. `PYRALOG_FEATURES` restricts the TCK to the feature
//! files whose path contains its value.
#![cfg(test)]

mod feature;
mod graph;
mod limits;
mod literal;
mod searches;
mod updates;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pyralog_graph::{Environment, Procedure, Type, Value};

use feature::{Scenario, Step};
use graph::{Failure, MemoryGraph, Rows, Runner};

/// The scenarios that may be rejected as unsupported, in percent.
const UNSUPPORTED_PERCENT_MAX: usize = 1;

/// The state of a scenario.
struct Trial<'a> {
    runner: &'a Runner,
    directory: &'a Path,
    graph: MemoryGraph,
    environment: Environment,
    /// The graph before the last query.
    before: MemoryGraph,
    result: Option<Result<Rows, Failure>>,
}

enum Defect {
    Unsupported(String),
    Wrong(String),
}

fn suite(name: &str) -> Option<PathBuf> {
    let directory = std::env::var_os("PYRALOG_SUITES").map(|it| Path::new(&it).join(name));
    if directory.is_none() {
        // No package registry has the suite, so its absence is not a failure.
        eprintln!("SKIPPED: PYRALOG_SUITES is not set");
    }
    directory
}

fn files(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(path) else { return vec![path.to_owned()] };
    let paths: BTreeSet<_> = entries.map(|it| it.unwrap().path()).collect();
    paths.iter().flat_map(|it| files(it)).collect()
}

#[test]
fn every_scenario_passes_or_is_rejected_as_unsupported() {
    let Some(directory) = suite("cypher/tck") else { return };
    let (filter, runner) =
        (std::env::var("PYRALOG_FEATURES").unwrap_or_default(), Runner::new(1 << 30));
    let (mut passed, mut unsupported, mut wrong) = (0, 0, 0);
    let paths = files(&directory.join("features"));
    for path in paths.iter().filter(|it| it.to_string_lossy().contains(&filter)) {
        for scenario in feature::parse(&std::fs::read_to_string(path).unwrap()) {
            let Err(defect) = Trial::run(&runner, &directory, &scenario) else {
                passed += 1;
                continue;
            };
            let (count, verdict, reason) = match defect {
                Defect::Unsupported(reason) => (&mut unsupported, "unsupported", reason),
                Defect::Wrong(reason) => (&mut wrong, "WRONG", reason),
            };
            *count += 1;
            println!(
                "{verdict}: {} {}: {reason}",
                path.file_stem().unwrap().display(),
                scenario.name
            );
        }
    }
    println!("{passed} scenarios pass, {unsupported} are unsupported and {wrong} are wrong");
    assert_eq!(wrong, 0);
    assert!(passed > 0);
    assert!(!filter.is_empty() || unsupported * 100 <= passed * UNSUPPORTED_PERCENT_MAX);
}

impl<'a> Trial<'a> {
    fn run(runner: &'a Runner, directory: &'a Path, scenario: &Scenario) -> Result<(), Defect> {
        let (graph, environment, before, result) = Default::default();
        let mut trial = Self { runner, directory, graph, environment, before, result };
        scenario.steps.iter().try_for_each(|step| trial.step(step))
    }

    fn step(&mut self, step: &Step) -> Result<(), Defect> {
        let text = step.text.as_str();
        match text {
            "an empty graph" | "any graph" => {}
            "having executed:" => drop(self.execute(&step.query)?),
            "parameters are:" => {
                let parameters =
                    step.table.iter().map(|row| (row[0].as_str().into(), value(&row[1])));
                self.environment.parameters.extend(parameters);
            }
            "executing query:" | "executing control query:" => {
                self.before = self.graph.clone();
                self.result = Some(self.execute(&step.query));
            }
            "no side effects" | "the side effects should be:" => {
                let expected =
                    step.table.iter().map(|row| (row[0].clone(), row[1].parse().unwrap()));
                compare(
                    &side_effects(&self.before, &self.graph),
                    &expected.filter(|it| it.1 > 0).collect(),
                )?;
            }
            _ if text.starts_with("the result should be") => self.check_result(step)?,
            _ if text.contains(" should be raised at ") => self.check_error(text)?,
            _ if let Some(signature) = text.strip_prefix("there exists a procedure ") => {
                self.environment.procedures.push(procedure(signature, &step.table));
            }
            _ => {
                let name =
                    text.strip_prefix("the ").and_then(|it| it.strip_suffix(" graph")).expect(text);
                let script = self.directory.join(format!("graphs/{name}/{name}.cypher"));
                self.execute(&std::fs::read_to_string(script).unwrap())?;
            }
        }
        Ok(())
    }

    fn execute(&mut self, query: &str) -> Result<Rows, Failure> {
        self.runner.run(&mut self.graph, query, &self.environment)
    }

    fn check_result(&mut self, step: &Step) -> Result<(), Defect> {
        let found = self.result.take().unwrap()?;
        let Some((columns, expected)) = step.table.split_first() else {
            return compare(&found.rows, &Vec::new());
        };
        compare(&found.columns, columns)?;
        let expected = expected.iter().map(|row| row.iter().map(|it| literal::parse(it)).collect());
        let [found, expected] = [found.rows, expected.collect()].map(|rows| {
            let sorts_lists = step.text.contains("ignoring element order");
            let row =
                |row: &Vec<_>| row.iter().map(|it| literal::format(it, sorts_lists)).collect();
            let mut rows: Vec<Vec<_>> = rows.iter().map(row).collect();
            if !step.text.contains("in order") {
                rows.sort();
            }
            rows
        });
        compare(&found, &expected)
    }

    fn check_error(&mut self, text: &str) -> Result<(), Defect> {
        let failure = match self.result.take().unwrap() {
            Ok(found) => return Err(Defect::Wrong(format!("{found:?} instead of {text}"))),
            Err(failure) => failure,
        };
        let (class, rest) =
            text.strip_prefix("a ").unwrap().split_once(" should be raised at ").unwrap();
        let (phase, detail) = rest.split_once(": ").unwrap();
        let class = class.trim_end_matches("Error").trim_end_matches("VerificationFailed");
        let is_expected = format!("{:?}", failure.class) == class
            && [failure.phase, "any time"].contains(&phase)
            && [failure.detail, "*"].contains(&detail);
        if is_expected { Ok(()) } else { Err(failure.into()) }
    }
}

impl From<Failure> for Defect {
    fn from(failure: Failure) -> Self {
        match failure.class {
            pyralog_graph::ErrorClass::Unsupported => Self::Unsupported(failure.message),
            _ => Self::Wrong(format!("{failure:?}")),
        }
    }
}

fn compare<T: PartialEq + std::fmt::Debug>(found: &T, expected: &T) -> Result<(), Defect> {
    if found == expected {
        Ok(())
    } else {
        Err(Defect::Wrong(format!("{found:?} instead of {expected:?}")))
    }
}

fn value(text: &str) -> Value {
    Value::from_json(&literal::parse(text).to_string()).unwrap()
}

/// Counts the facts that a query has added and removed.
fn side_effects(before: &MemoryGraph, after: &MemoryGraph) -> BTreeMap<String, usize> {
    let (before, after, mut counts) = (before.facts(), after.facts(), BTreeMap::new());
    for (sign, facts) in [('+', after.difference(&before)), ('-', before.difference(&after))] {
        facts.for_each(|(kind, _)| *counts.entry(format!("{sign}{kind}")).or_default() += 1);
    }
    counts
}

/// Returns a procedure that looks its arguments up in a table. Its signature has the form `name(a :: INTEGER?) :: (b :: STRING?):`.
fn procedure(signature: &str, table: &[Vec<String>]) -> Procedure {
    let parts: Vec<_> = signature.split(['(', ')']).collect();
    let [inputs, outputs] = [parts[1], parts[3]].map(|list| {
        let columns = list.split(", ").filter_map(|it| it.split_once(" :: "));
        let columns = columns.map(|(name, kind)| match kind.trim_end_matches('?') {
            "INTEGER" => (name.into(), Type::INTEGER),
            "FLOAT" => (name.into(), Type::FLOAT),
            "NUMBER" => (name.into(), Type::NUMBER),
            "STRING" => (name.into(), Type::STRING),
            "BOOLEAN" => (name.into(), Type::BOOLEAN),
            _ => (name.into(), Type::ANY),
        });
        columns.collect::<Vec<_>>()
    });
    let rows: Vec<Vec<_>> =
        table.iter().skip(1).map(|row| row.iter().map(|it| value(it)).collect()).collect();
    Procedure {
        name: parts[0].into(),
        required: inputs.len(),
        inputs,
        outputs,
        body: Arc::new(move |_, arguments| {
            Ok(rows
                .iter()
                .filter_map(|row| row.strip_prefix(arguments))
                .map(<[_]>::to_vec)
                .collect())
        }),
    }
}
