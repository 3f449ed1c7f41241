//! Geospatial commands. A geospatial index is a sorted set whose scores are [geohashes](geometry).

mod geometry;

use super::{Command, CommandResult, FIRST, Keys, TWO, grows, reads, sorted};
use crate::arguments::{
    Args, CommandError, NOT_A_FLOAT, Options, SYNTAX, float, integer, lower, magnitude, refuse,
    truncate_to_integer,
};
use crate::owner::CommandContext;
use crate::reply::ReplyWriter;
use crate::table::{Sorted, SortedSets};
use geometry::{Position, Shape};

pub(super) const COMMANDS: &[Command] = &[
    grows("geoadd", -5, FIRST, add),
    reads("geopos", -2, FIRST, |call, words| {
        describe(call, words, write_position, ReplyWriter::null_list)
    }),
    reads("geohash", -2, FIRST, |call, words| {
        describe(call, words, |out, position| out.bulk(position.geohash()), ReplyWriter::null)
    }),
    reads("geodist", -4, FIRST, distance),
    grows("georadius", -6, Keys::Stored, search),
    reads("georadius_ro", -6, FIRST, search),
    grows("georadiusbymember", -5, Keys::Stored, search),
    reads("georadiusbymember_ro", -5, FIRST, search),
    reads("geosearch", -7, FIRST, search),
    grows("geosearchstore", -8, TWO, search),
];

/// The parsed arguments of any of the search commands.
#[derive(Default)]
struct GeoSearch<'w> {
    centre: Option<Centre<'w>>,
    /// The search area, and the number of metres per unit of distance.
    area: Option<(Shape, f64)>,
    is_descending: Option<bool>,
    count: Option<usize>,
    /// Whether the search stops at the first `count` matches, instead of finding the nearest ones.
    accepts_any: bool,
    /// Whether the reply includes distances, hashes and coordinates.
    details: [bool; 3],
    target: Option<&'w [u8]>,
    stores_distance: bool,
}

#[derive(Clone, Copy)]
enum Centre<'w> {
    Member(&'w [u8]),
    At(Position),
}

struct GeoMatch<'s> {
    member: &'s [u8],
    score: f64,
    /// The distance from the centre, in the unit of the search.
    distance: f64,
}

fn parse_position(longitude: &[u8], latitude: &[u8]) -> Result<Position, CommandError> {
    let (longitude, latitude) = float(longitude).zip(float(latitude)).ok_or(NOT_A_FLOAT)?;
    Position::new(longitude, latitude).ok_or_else(|| {
        CommandError::with_err_code(format_args!(
            "invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
        ))
    })
}

/// Returns the number of metres in a unit.
fn parse_unit(word: &[u8]) -> Result<f64, CommandError> {
    match &*lower(word) {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => refuse("unsupported unit provided. please use M, KM, FT, MI"),
    }
}

fn parse_length(word: &[u8]) -> Result<f64, CommandError> {
    let length = float(word).filter(|length| *length >= 0.0);
    length.ok_or(CommandError::of("ERR a radius, width or height must be a non-negative number"))
}

fn parse_circle(options: &mut Options<'_>) -> Result<(Shape, f64), CommandError> {
    let (radius, unit) = (parse_length(options.value()?)?, parse_unit(options.value()?)?);
    Ok((Shape::Circle { radius: radius * unit }, unit))
}

fn write_position(out: &mut ReplyWriter, position: Position) {
    out.list(2);
    for degrees in [position.longitude, position.latitude] {
        out.double_text(format!("{degrees:.17}").trim_end_matches('0').trim_end_matches('.'));
    }
}

fn add(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let flags = words[2..].iter().map(|word| lower(word));
    let flags: Vec<_> = flags.take_while(|it| matches!(&**it, b"nx" | b"xx" | b"ch")).collect();
    let has = |name: &[u8]| flags.iter().any(|flag| **flag == *name);
    let (head, rest) = words.split_at(2 + flags.len());
    let (triples, []) = rest.as_chunks() else { return Err(SYNTAX) };
    if has(b"nx") && has(b"xx") {
        return Err(SYNTAX);
    }
    let mut scores = Vec::new();
    for [longitude, latitude, _] in triples {
        scores.push(parse_position(longitude, latitude)?.score().to_string());
    }
    let pairs = scores.iter().zip(triples).flat_map(|(score, it)| [score.as_bytes(), it[2]]);
    sorted::add(call, &head.iter().copied().chain(pairs).collect::<Vec<_>>())
}

/// Replies with one item for each of the members that follow the key.
fn describe(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    write: fn(&mut ReplyWriter, Position),
    write_missing: fn(&mut ReplyWriter),
) -> CommandResult {
    let set = call.table.view::<SortedSets>(words[1])?;
    call.out.list(words.len() - 2);
    for member in &words[2..] {
        match set.and_then(|set| set.score(member)) {
            Some(score) => write(call.out, Position::from_score(score)),
            None => write_missing(call.out),
        }
    }
    Ok(())
}

fn distance(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    Options(words.get(5..).unwrap_or_default()).end()?;
    let unit = words.get(4).map_or(Ok(1.0), |word| parse_unit(word))?;
    let set = call.table.view::<SortedSets>(words[1])?;
    let position = |member| set?.score(member).map(Position::from_score);
    let ends = position(words[2]).zip(position(words[3]));
    call.out.optional(ends.map(|(from, to)| format!("{:.4}", from.distance(to) / unit)));
    Ok(())
}

impl<'w> GeoSearch<'w> {
    /// Parses the arguments after the source key. `command` is the lowercase name of the command.
    fn read(command: &[u8], mut options: Options<'w>) -> Result<Self, CommandError> {
        let (mut search, is_radius) = (Self::default(), command.starts_with(b"georadius"));
        if is_radius {
            search.centre = Some(if command.starts_with(b"georadiusbymember") {
                Centre::Member(options.value()?)
            } else {
                Centre::At(parse_position(options.value()?, options.value()?)?)
            });
            search.area = Some(parse_circle(&mut options)?);
        }
        while let Some(name) = options.name() {
            match &*name {
                b"withdist" => search.details[0] = true,
                b"withhash" => search.details[1] = true,
                b"withcoord" => search.details[2] = true,
                b"any" => search.accepts_any = true,
                b"asc" | b"desc" => search.is_descending = Some(&*name == b"desc"),
                b"count" => match integer(options.value()?)? {
                    count @ 1.. => search.count = Some(magnitude(count)),
                    _ => return refuse("COUNT must be > 0"),
                },
                b"store" | b"storedist" if is_radius && !command.ends_with(b"_ro") => {
                    search.target = Some(options.value()?);
                    search.stores_distance = &*name == b"storedist";
                }
                b"storedist" if command == b"geosearchstore" => search.stores_distance = true,
                b"frommember" if search.centre.is_none() => {
                    search.centre = Some(Centre::Member(options.value()?));
                }
                b"fromlonlat" if search.centre.is_none() => {
                    let position = parse_position(options.value()?, options.value()?)?;
                    search.centre = Some(Centre::At(position));
                }
                b"byradius" if search.area.is_none() => {
                    search.area = Some(parse_circle(&mut options)?);
                }
                b"bybox" if search.area.is_none() => {
                    let (width, height) =
                        (parse_length(options.value()?)?, parse_length(options.value()?)?);
                    let unit = parse_unit(options.value()?)?;
                    search.area =
                        Some((Shape::Box { width: width * unit, height: height * unit }, unit));
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(search)
    }

    /// Returns the matching members in the order of the reply.
    fn run<'s>(&self, set: Option<&'s Sorted>) -> Result<Vec<GeoMatch<'s>>, CommandError> {
        let Some(centre) = self.centre else {
            return refuse("exactly one of FROMMEMBER or FROMLONLAT can be specified");
        };
        let Some((shape, unit)) = self.area else {
            return refuse("exactly one of BYRADIUS and BYBOX can be specified");
        };
        if self.accepts_any && self.count.is_none() {
            return refuse("the ANY argument requires COUNT argument");
        }
        let Some(set) = set else { return Ok(Vec::new()) };
        let centre = match centre {
            Centre::At(position) => position,
            Centre::Member(member) => Position::from_score(
                set.score(member)
                    .ok_or(CommandError::of("ERR could not decode requested zset member"))?,
            ),
        };
        let rank = |bound: f64| set.count(|score, _| score < bound);
        let ranges = shape.score_ranges(centre).into_iter();
        let candidates = ranges.flat_map(|scores| set.range(rank(scores.start)..rank(scores.end)));
        let matches = candidates.filter_map(|(member, score)| {
            let distance = shape.distance_within(centre, Position::from_score(score))? / unit;
            Some(GeoMatch { member, score, distance })
        });
        let count = self.count.unwrap_or(usize::MAX);
        let mut matches: Vec<_> =
            matches.take(if self.accepts_any { count } else { usize::MAX }).collect();
        match self.is_descending {
            Some(true) => matches.sort_by(|one, other| other.distance.total_cmp(&one.distance)),
            None if self.count.is_none() || self.accepts_any => {}
            _ => matches.sort_by(|one, other| one.distance.total_cmp(&other.distance)),
        }
        matches.truncate(count);
        Ok(matches)
    }

    fn reply(&self, out: &mut ReplyWriter, matches: &[GeoMatch<'_>]) {
        let [with_distance, with_hash, with_position] = self.details;
        let details = self.details.into_iter().filter(|is_wanted| *is_wanted).count();
        out.list(matches.len());
        for GeoMatch { member, score, distance } in matches {
            if details > 0 {
                out.list(1 + details);
            }
            out.bulk(member);
            if with_distance {
                out.bulk(format!("{distance:.4}"));
            }
            if with_hash {
                out.integer(truncate_to_integer(*score));
            }
            if with_position {
                write_position(out, Position::from_score(*score));
            }
        }
    }
}

fn search(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let command = lower(words[0]);
    let target = (&*command == b"geosearchstore").then_some(words[1]);
    let source_at = 1 + usize::from(target.is_some());
    let set = call.table.view::<SortedSets>(words[source_at])?;
    let search = GeoSearch::read(&command, Options(&words[source_at + 1..]))?;
    let event = if target.is_some() { "geosearchstore" } else { "georadiusstore" };
    let Some(target) = target.or(search.target) else {
        search.reply(call.out, &search.run(set)?);
        return Ok(());
    };
    if search.details.contains(&true) {
        return refuse(
            "storing the result is not compatible with WITHDIST, WITHHASH and WITHCOORD",
        );
    }
    let stored = |it: GeoMatch<'_>| {
        (it.member.to_vec(), if search.stores_distance { it.distance } else { it.score })
    };
    let members = search.run(set)?.into_iter().map(stored).collect();
    sorted::replace(call, target, &members, event)
}
