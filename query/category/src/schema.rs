//! Schema categories and the type check of their paths.

use serde::{Deserialize, Serialize};

/// Tables, references between them, and equations between paths.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Category {
    /// The table names.
    pub objects: Vec<String>,
    /// The references.
    pub arrows: Vec<Arrow>,
    /// Pairs of paths that must agree. A path lists arrow names, first arrow first.
    pub equations: Vec<[Vec<String>; 2]>,
}

/// A function from the rows of one table to the rows of another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Arrow {
    /// The name, unique in the category.
    pub name: String,
    /// The referencing table.
    pub source: String,
    /// The referenced table.
    pub target: String,
    /// SQL expressions over the source row that give the target's primary key.
    pub expressions: Vec<String>,
    /// Whether the expressions may be null.
    pub partial: bool,
}

impl Category {
    /// Returns the arrows of a path, or `None` if one is unknown or they do not compose.
    #[must_use]
    pub fn resolve(&self, path: &[String]) -> Option<Vec<&Arrow>> {
        let arrows: Vec<_> = path
            .iter()
            .map(|name| self.arrows.iter().find(|arrow| arrow.name == *name))
            .collect::<Option<_>>()?;
        arrows.windows(2).all(|pair| pair[0].target == pair[1].source).then_some(arrows)
    }

    /// Describes the first ill-typed arrow or equation, if any.
    #[must_use]
    pub fn first_error(&self) -> Option<String> {
        for (index, Arrow { name, source, target, .. }) in self.arrows.iter().enumerate() {
            if self.arrows[..index].iter().any(|other| other.name == *name) {
                return Some(format!("arrow {name} is declared twice"));
            }
            if let Some(object) =
                [source, target].into_iter().find(|object| !self.objects.contains(object))
            {
                return Some(format!("arrow {name} uses {object}, which is not an OBJECT"));
            }
        }
        let ends = |path: &[String]| {
            self.resolve(path)
                .and_then(|arrows| Some((&arrows.first()?.source, &arrows.last()?.target)))
        };
        self.equations.iter().find_map(|[left, right]| {
            let problem = match (ends(left), ends(right)) {
                (Some(left), Some(right)) if left == right => return None,
                (Some(left), Some(right)) => {
                    format!("compares {} -> {} with {} -> {}", left.0, left.1, right.0, right.1)
                }
                _ => "has an unknown arrow, or arrows that do not compose".to_owned(),
            };
            Some(format!("equation {} = {} {problem}", left.join("."), right.join(".")))
        })
    }
}
