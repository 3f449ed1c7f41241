//! Parses the subset of Gherkin that the TCK uses.

/// A scenario, or one example of an outline.
#[derive(Clone, Default)]
pub(crate) struct Scenario {
    pub(crate) name: String,
    pub(crate) steps: Vec<Step>,
}

#[derive(Clone, Default)]
pub(crate) struct Step {
    /// The line without its first word.
    pub(crate) text: String,
    pub(crate) query: String,
    pub(crate) table: Vec<Vec<String>>,
}

pub(crate) fn parse(text: &str) -> Vec<Scenario> {
    // The first scenario is the background.
    let (mut scenarios, mut lines) = (vec![Scenario::default()], text.lines().map(str::trim));
    while let Some(line) = lines.next() {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        let steps = &mut scenarios.last_mut().unwrap().steps;
        match word {
            "Scenario:" | "Scenario" => {
                scenarios.push(Scenario { name: rest.to_owned(), ..scenarios[0].clone() });
            }
            "Given" | "When" | "Then" | "And" | "Examples:" => {
                steps.push(Step { text: rest.trim_end_matches('#').to_owned(), ..Step::default() });
            }
            "\"\"\"" => {
                let query: Vec<_> = lines.by_ref().take_while(|it| *it != line).collect();
                steps.last_mut().unwrap().query = query.join("\n");
            }
            _ if line.starts_with('|') => steps.last_mut().unwrap().table.push(cells(line)),
            _ => {}
        }
    }
    scenarios.into_iter().skip(1).flat_map(examples).collect()
}

fn cells(line: &str) -> Vec<String> {
    let (mut cells, mut cell, mut characters) = (Vec::new(), String::new(), line[1..].chars());
    while let Some(character) = characters.next() {
        match character {
            '|' => cells.push(std::mem::take(&mut cell).trim().to_owned()),
            '\\' => match characters.next().unwrap() {
                'n' => cell.push('\n'),
                escaped @ ('|' | '\\') => cell.push(escaped),
                other => cell.extend(['\\', other]),
            },
            _ => cell.push(character),
        }
    }
    cells
}

/// Expands an outline. Its examples are the steps without a text.
fn examples(Scenario { name, steps }: Scenario) -> Vec<Scenario> {
    let (tables, steps): (Vec<_>, Vec<_>) = steps.into_iter().partition(|it| it.text.is_empty());
    if tables.is_empty() {
        return vec![Scenario { name, steps }];
    }
    let rows = tables.iter().flat_map(|it| it.table[1..].iter().map(|row| (&it.table[0], row)));
    let scenarios = rows.map(|(names, row)| {
        let fill = |text: &String| {
            names
                .iter()
                .zip(row)
                .fold(text.clone(), |text, (name, it)| text.replace(&format!("<{name}>"), it))
        };
        let steps = steps.iter().map(|step| Step {
            text: fill(&step.text),
            query: fill(&step.query),
            table: step.table.iter().map(|row| row.iter().map(fill).collect()).collect(),
        });
        Scenario { name: format!("{name} {row:?}"), steps: steps.collect() }
    });
    scenarios.collect()
}
