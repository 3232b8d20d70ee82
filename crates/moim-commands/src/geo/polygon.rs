//! The polygon of `GEOSEARCH … BYPOLYGON`.
//!
//! As in Valkey, edges are straight lines on a map of longitudes and latitudes, so no edge crosses the 180th meridian.

use super::grid::{Cell, FINEST_LEVEL, Position};
use super::parse_position;
use crate::{Arguments, Reply};

/// The work of testing a position against one edge, in nanoseconds.
const EDGE_NS: u64 = 4;

#[derive(Clone, Debug)]
pub(super) struct Polygon {
    vertices: Vec<Position>,
}

impl Polygon {
    /// Parses `BYPOLYGON count longitude latitude …`. Also returns the number of arguments that it takes.
    pub(super) fn parse(option: Arguments<'_>) -> Result<(Self, usize), Reply> {
        let count = option.integer(1).or(Err(Reply::error("ERR invalid number of vertices")))?;
        let count =
            usize::try_from(count).ok().filter(|count| (3..option.len() / 2).contains(count));
        let count = count
            .ok_or_else(|| Reply::error("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"))?;
        let vertices = (1..=count).map(|number| parse_position(option, 2 * number));
        Ok((Self { vertices: vertices.collect::<Result<_, _>>()? }, 2 + 2 * count))
    }

    /// The mean of the vertices on the globe. Distances are measured from here.
    pub(super) fn centre(&self) -> Position {
        let (mut x, mut y, mut z) = (0.0_f64, 0.0_f64, 0.0_f64);
        for vertex in &self.vertices {
            let (longitude, latitude) =
                (vertex.longitude.to_radians(), vertex.latitude.to_radians());
            x += latitude.cos() * longitude.cos();
            y += latitude.cos() * longitude.sin();
            z += latitude.sin();
        }
        Position { longitude: y.atan2(x).to_degrees(), latitude: z.atan2(x.hypot(y)).to_degrees() }
    }

    /// A position is inside if an odd number of edges lie to its east.
    pub(super) fn contains(&self, position: Position) -> bool {
        let is_to_the_east = |(from, to): &(&Position, &Position)| {
            let share = (position.latitude - from.latitude) / (to.latitude - from.latitude);
            (from.latitude > position.latitude) != (to.latitude > position.latitude)
                && position.longitude < from.longitude + share * (to.longitude - from.longitude)
        };
        let edges = self.vertices.iter().zip(self.vertices.iter().cycle().skip(1));
        edges.filter(is_to_the_east).count() % 2 == 1
    }

    /// The work of one call of [`Self::contains`], in nanoseconds.
    pub(super) fn test_ns(&self) -> u64 {
        self.vertices.len() as u64 * EDGE_NS
    }

    /// Four cells that cover the polygon, from the finest grid that has such cells.
    pub(super) fn cells(&self) -> Vec<Cell> {
        let corner = |pick: fn(f64, f64) -> f64| {
            self.vertices.iter().fold(self.vertices[0], |corner, vertex| Position {
                longitude: pick(corner.longitude, vertex.longitude),
                latitude: pick(corner.latitude, vertex.latitude),
            })
        };
        let (south_west, north_east) = (corner(f64::min), corner(f64::max));
        let is_large_enough = |cell: &Cell| {
            let (longitudes, latitudes) = (cell.longitudes(), cell.latitudes());
            north_east.longitude < 2.0 * longitudes.end - longitudes.start
                && north_east.latitude < 2.0 * latitudes.end - latitudes.start
        };
        let mut candidates =
            (2..=FINEST_LEVEL).rev().map(|level| Cell::containing(south_west, level));
        // The four cells of level 1 cover the whole map.
        let cell =
            candidates.find(is_large_enough).unwrap_or_else(|| Cell::containing(south_west, 1));
        [(0, 0), (0, 1), (1, 0), (1, 1)].map(|(east, north)| cell.neighbour(east, north)).into()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::check;

    #[test]
    fn a_search_returns_the_members_inside_with_their_distance_from_the_centre() {
        check(&[
            ("GEOADD g 1 1 a 2 2 b 3 3 c", "3"),
            (
                "GEOSEARCH g BYPOLYGON 3 0 0 5 0 0 5 WITHDIST ASC",
                "[[b, 52215.9234], [a, 105054.1987]]",
            ),
            ("GEOSEARCH g BYPOLYGON 4 0 0 9 0 1.5 1.5 0 9", "[a]"),
            ("GEOSEARCHSTORE d g BYPOLYGON 4 -180 -85 180 -85 180 85 -180 85", "3"),
            (
                "GEOSEARCH g BYPOLYGON 4 0 0 5 0 0 5",
                "ERR GEOSEARCH BYPOLYGON must have at least 3 vertices",
            ),
            ("GEOSEARCH g BYPOLYGON 3 0 0 5 0 0 5 FROMMEMBER a", "ERR syntax error"),
        ]);
    }

    proptest! {
        #[test]
        fn each_vertex_is_in_exactly_one_cell(points in prop::collection::vec((-180.0..180.0, -85.0..85.0), 3..6), zoom in 0..20) {
            let scale = 0.5_f64.powi(zoom);
            let near = |first: f64, other: f64| first + (other - first) * scale;
            let position = |point: &(f64, f64)| Position { longitude: near(points[0].0, point.0), latitude: near(points[0].1, point.1) };
            let polygon = Polygon { vertices: points.iter().map(position).collect() };
            for vertex in &polygon.vertices {
                let covering = polygon.cells().into_iter().filter(|cell| cell.scores().contains(&vertex.score()));
                prop_assert_eq!(covering.count(), 1);
            }
        }
    }
}
