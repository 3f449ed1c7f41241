//! Positions, distances and search areas on a spherical Earth.
//!
//! A position is stored as a 52-bit geohash, which interleaves 26 bits of longitude with 26 bits of latitude. All
//! positions in one cell of a coarser grid share a prefix, so a cell is a range of scores in a sorted set.

use std::collections::BTreeSet;
use std::f64::consts::FRAC_PI_2;
use std::ops::Range;

use crate::arguments::truncate_to_integer;

/// The radius that Redis uses, in metres.
const EARTH_RADIUS: f64 = 6_372_797.560_856;
const LONGITUDE_MAX: f64 = 180.0;
/// The limit of the Web Mercator projection (EPSG:3857).
const LATITUDE_MAX: f64 = 85.051_128_78;
const AXIS_BITS: u32 = 26;
/// The number of cells along each axis of the finest grid.
const AXIS_CELLS: u32 = 1 << AXIS_BITS;

/// A position in degrees.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

/// The shape of a search area, with its dimensions in metres.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// Returns the index of the cell that contains `degrees` on an axis from `-max` to `max`. The index of `max` itself is
/// `AXIS_CELLS`, as in Redis.
fn cell_index(degrees: f64, max: f64) -> i64 {
    truncate_to_integer(((degrees + max) / (2.0 * max) * f64::from(AXIS_CELLS)).floor())
}

fn interleave(column: i64, row: i64) -> i64 {
    let pair = |bit| (column >> bit & 1) << (2 * bit + 1) | (row >> bit & 1) << (2 * bit);
    (0..=AXIS_BITS).map(pair).sum()
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a geohash has at most 54 bits, and 52 unless it is on an edge"
)]
fn score(hash: i64) -> f64 {
    hash as f64
}

impl Position {
    /// Returns the position, or `None` if a geohash cannot represent it.
    pub(super) fn new(longitude: f64, latitude: f64) -> Option<Self> {
        (longitude.abs() <= LONGITUDE_MAX && latitude.abs() <= LATITUDE_MAX)
            .then_some(Self { longitude, latitude })
    }

    /// Returns the centre of the cell that a score denotes.
    pub(super) fn from_score(score: f64) -> Self {
        let hash = truncate_to_integer(score);
        let centre = |first_bit: u32, max: f64| {
            let index: u32 =
                (0..32).map(|bit| u32::from(hash >> (2 * bit + first_bit) & 1 == 1) << bit).sum();
            let edge = |index: f64| index / f64::from(AXIS_CELLS) * (2.0 * max) - max;
            f64::midpoint(edge(index.into()), edge(f64::from(index) + 1.0)).min(max)
        };
        Self { longitude: centre(1, LONGITUDE_MAX), latitude: centre(0, LATITUDE_MAX) }
    }

    fn hash(self, latitude_max: f64) -> i64 {
        interleave(
            cell_index(self.longitude, LONGITUDE_MAX),
            cell_index(self.latitude, latitude_max),
        )
    }

    pub(super) fn score(self) -> f64 {
        score(self.hash(LATITUDE_MAX))
    }

    /// Returns the standard geohash text, whose latitudes range up to 90 degrees. The last character is always `0`.
    pub(super) fn geohash(self) -> Vec<u8> {
        let hash = self.hash(90.0);
        let digit = |at: u32| usize::from((hash >> (47 - 5 * at)).to_le_bytes()[0] & 31);
        (0..10)
            .map(digit)
            .chain([0])
            .map(|digit| b"0123456789bcdefghjkmnpqrstuvwxyz"[digit])
            .collect()
    }

    /// Returns the great-circle distance in metres, by the haversine formula.
    pub(super) fn distance(self, other: Self) -> f64 {
        let (from, to) = (self.latitude.to_radians(), other.latitude.to_radians());
        let north = ((to - from) / 2.0).sin();
        let east = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        let haversine = north * north + from.cos() * to.cos() * east * east;
        2.0 * EARTH_RADIUS * haversine.sqrt().min(1.0).asin()
    }
}

impl Shape {
    /// Returns the distance of `point` from `centre`, if the shape around `centre` contains the point.
    pub(super) fn distance_within(self, centre: Position, point: Position) -> Option<f64> {
        let distance = centre.distance(point);
        let is_within = match self {
            Self::Circle { radius } => distance <= radius,
            Self::Box { width, height } => {
                let corner = Position { longitude: centre.longitude, ..point };
                corner.distance(centre) <= height / 2.0 && corner.distance(point) <= width / 2.0
            }
        };
        is_within.then_some(distance)
    }

    /// Returns upper bounds on the difference in longitude and in latitude between `centre` and a point of the shape.
    fn extent(self, centre: Position) -> (f64, f64) {
        let (east, north) = match self {
            Self::Circle { radius } => (radius, radius),
            Self::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let latitudes = (north / EARTH_RADIUS).to_degrees().min(180.0);
        // A distance spans the most degrees of longitude at the latitude that is nearest to a pole.
        let narrowest = (centre.latitude.abs() + latitudes).min(LATITUDE_MAX).to_radians().cos();
        let sine = (east / EARTH_RADIUS / 2.0).min(FRAC_PI_2).sin() / narrowest;
        (2.0 * sine.min(1.0).asin().to_degrees(), latitudes)
    }

    /// Returns a few disjoint score ranges that contain every point of the shape. The range that contains `centre` is
    /// the first.
    pub(super) fn score_ranges(self, centre: Position) -> Vec<Range<f64>> {
        let ((longitudes, latitudes), cells) = (self.extent(centre), i64::from(AXIS_CELLS));
        // One more cell on each side absorbs rounding errors.
        let span = |middle: f64, reach: f64, max| {
            (cell_index(middle - reach, max) - 1, cell_index(middle + reach, max) + 1)
        };
        let (west, east) = span(centre.longitude, longitudes, LONGITUDE_MAX);
        let (south, north) = span(centre.latitude, latitudes, LATITUDE_MAX);
        // A cell of the coarse grid is at least half as large as the area, so three cells per axis cover it.
        let shift = (east - west).max(north - south).ilog2().min(AXIS_BITS - 1);
        let wrap = cells >> shift;
        let mut columns: BTreeSet<_> =
            (west >> shift..=east >> shift).map(|it| it.rem_euclid(wrap)).collect();
        if columns.contains(&0) {
            columns.insert(wrap); // Longitude 180 has a column of its own.
        }
        let rows = south.max(0) >> shift..=north.min(cells) >> shift;
        let mut prefixes: Vec<_> = columns
            .iter()
            .flat_map(|column| rows.clone().map(|row| interleave(*column, row)))
            .collect();
        let own = centre.hash(LATITUDE_MAX) >> (2 * shift);
        prefixes.sort_by_key(|prefix| (*prefix != own, *prefix));
        prefixes
            .into_iter()
            .map(|it| score(it << (2 * shift))..score((it + 1) << (2 * shift)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_point_of_a_shape_is_in_exactly_one_score_range() {
        let (mut rng, mut found) = (fastrand::Rng::with_seed(1), 0);
        let mut signed = || 2.0 * rng.f64() - 1.0;
        for step in 0..30_000 {
            // Clamping puts many positions on the edges of the map.
            let clamped = |longitude: f64, latitude: f64| Position {
                longitude: longitude.clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
                latitude: latitude.clamp(-LATITUDE_MAX, LATITUDE_MAX),
            };
            let (centre, degrees) = (
                clamped(200.0 * signed(), 95.0 * signed()),
                400.0_f64.powf(2.0 * signed().abs() - 1.0),
            );
            let size = degrees * 111_000.0;
            let shape = if step % 2 == 0 {
                Shape::Circle { radius: size }
            } else {
                Shape::Box { width: 4.0 * size * signed().abs(), height: 2.0 * size }
            };
            let longitude =
                (centre.longitude + 3.0 * degrees * signed() + 181.0).rem_euclid(362.0) - 181.0;
            let score = clamped(longitude, centre.latitude + degrees * signed()).score();
            if shape.distance_within(centre, Position::from_score(score)).is_some() {
                let ranges = shape.score_ranges(centre);
                let count = ranges.iter().filter(|range| range.contains(&score)).count();
                assert!(
                    count == 1 && ranges.len() <= 12,
                    "{centre:?} {shape:?} {score} {ranges:?}"
                );
                found += 1;
            }
        }
        assert!(found > 10_000, "{found}");
    }
}
