//! The templates of `to_char`, `to_date` and `to_timestamp` (section 9.8 of the `PostgreSQL` manual).

/// The patterns, each before those that it starts with.
const PATTERNS: &str = "A.D. A.M. AD AM B.C. BC CC DAY DDD DD DY D FF1 FF2 FF3 FF4 FF5 FF6 FX HH24 HH12 HH IDDD ID IW IYYY IYY IY I J MI MM MONTH MON MS OF P.M. \
    PM Q RM SSSSS SSSS SS TZH TZM TZ US WW W Y,YYY YYYY YYY YY Y";

/// The months in Roman numerals.
pub(super) const ROMAN_MONTHS: [&str; 12] =
    ["I", "II", "III", "IV", "V", "VI", "VII", "VIII", "IX", "X", "XI", "XII"];

pub(super) enum Item {
    Field(Field),
    /// A character outside of quotes.
    Plain(char),
    Quoted(char),
}

pub(super) struct Field {
    /// The pattern in upper case.
    pub(super) name: &'static str,
    pub(super) case: Case,
    /// Whether the prefix `FM` is absent.
    pub(super) is_padded: bool,
    /// The case of the suffix `TH`.
    pub(super) ordinal: Option<Case>,
}

#[derive(Clone, Copy)]
pub(super) enum Case {
    Upper,
    Lower,
    Capitalized,
}

impl Case {
    pub(super) fn apply(self, capitalized: &str) -> String {
        match self {
            Self::Upper => capitalized.to_ascii_uppercase(),
            Self::Lower => capitalized.to_ascii_lowercase(),
            Self::Capitalized => capitalized.to_owned(),
        }
    }
}

/// Returns whether a format is one of `strftime` rather than a template.
pub(super) fn is_strftime(format: &str) -> bool {
    format.contains('%')
}

pub(super) fn parse(mut rest: &str) -> Vec<Item> {
    let mut items = Vec::new();
    while !rest.is_empty() {
        let is_padded = strip(&mut rest, "FM").or_else(|| strip(&mut rest, "TM")).is_none();
        if let Some((name, case)) =
            PATTERNS.split(' ').find_map(|it| Some((it, strip(&mut rest, it)?)))
        {
            items.push(Item::Field(Field {
                name,
                case,
                is_padded,
                ordinal: strip(&mut rest, "TH"),
            }));
            continue;
        }
        let mut letters = rest.chars();
        match letters.next() {
            Some('"') => {
                while let Some(letter) = letters.next().filter(|it| *it != '"') {
                    items.push(Item::Quoted(if letter == '\\' {
                        letters.next().unwrap_or(letter)
                    } else {
                        letter
                    }));
                }
            }
            Some('\\') if rest[1..].starts_with('"') => {
                items.extend(letters.next().map(Item::Plain));
            }
            letter => items.extend(letter.map(Item::Plain)),
        }
        rest = letters.as_str();
    }
    items
}

/// Removes a pattern from the start of a template. Only the names of days and months can be capitalized.
fn strip(rest: &mut &str, pattern: &str) -> Option<Case> {
    let (written, after) =
        rest.split_at_checked(pattern.len()).filter(|it| it.0.eq_ignore_ascii_case(pattern))?;
    let case = match written {
        "Day" | "Dy" | "Month" | "Mon" => Case::Capitalized,
        _ if written == pattern => Case::Upper,
        _ if written.bytes().any(|it| it.is_ascii_uppercase()) => return None,
        _ => Case::Lower,
    };
    *rest = after;
    Some(case)
}
