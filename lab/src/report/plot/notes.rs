//! Places labels near their points without covering marks or other labels. Labels that do not fit are omitted, so
//! callers pass the most important first.

use super::theme::{self, FINE, TEXT};

type Pixel = (i32, i32);

#[derive(Clone, Copy, Debug)]
struct Area {
    left: i32,
    top: i32,
    right: i32,
    bottom: i32,
}

impl Area {
    fn overlaps(self, other: Self) -> bool {
        self.left < other.right && other.left < self.right && self.top < other.bottom && other.top < self.bottom
    }

    fn around((x, y): Pixel, size: i32) -> Self {
        Self { left: x - size, top: y - size, right: x + size, bottom: y + size }
    }

    fn is_inside(self, other: Self) -> bool {
        self.left >= other.left && self.top >= other.top && self.right <= other.right && self.bottom <= other.bottom
    }
}

/// Returns the midpoint of each label's left edge, or `None` if the label does not fit. Labels must not cover `marks`.
/// `corners` bound the panel.
pub(super) fn place(notes: &[(Pixel, &str)], marks: &[Pixel], corners: [Pixel; 2]) -> Vec<Option<Pixel>> {
    let [(left, top), (right, bottom)] = corners;
    let panel = Area { left, top, right, bottom };
    let mark = |point: &Pixel| Area::around(*point, 4 * FINE);
    let mut taken: Vec<Area> = marks.iter().map(mark).collect();

    let mut places = Vec::new();
    for &(point, text) in notes {
        let width = theme::text_width(text);
        let area = |(left, middle): Pixel| Area {
            left,
            top: middle - TEXT / 2,
            right: left + width,
            bottom: middle + TEXT / 2,
        };
        let is_free = |area: Area| area.is_inside(panel) && !taken.iter().any(|other| area.overlaps(*other));

        let found = candidates(point, width).into_iter().find(|place| is_free(area(*place)));
        taken.extend(found.map(area));
        places.push(found);
    }
    places
}

/// The places for a label, the best first: beside the point, diagonal to it, and above or below it.
fn candidates((x, y): Pixel, width: i32) -> [Pixel; 8] {
    let gap = 7 * FINE;
    let up = TEXT * 9 / 10;
    [
        (x + gap, y),
        (x - gap - width, y),
        (x + gap / 2, y - up),
        (x + gap / 2, y + up),
        (x - gap / 2 - width, y - up),
        (x - gap / 2 - width, y + up),
        (x - width / 2, y - up - FINE),
        (x - width / 2, y + up + FINE),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_stay_inside_and_do_not_overlap() {
        // Prime steps scatter the points.
        let points: Vec<Pixel> = (0..60).map(|i| (100 + i * 37 % 400, 60 + i * 53 % 200)).collect();
        let notes: Vec<(Pixel, &str)> = points.iter().map(|point| (*point, "3/200")).collect();
        let corners = [(0, 0), (600, 300)];

        let places: Vec<Pixel> = place(&notes, &points, corners).into_iter().flatten().collect();

        assert!(places.len() > 5, "some labels must fit");
        let width = theme::text_width("3/200");
        for (i, &(left, middle)) in places.iter().enumerate() {
            assert!(left >= 0 && left + width <= 600);
            assert!(middle - TEXT / 2 >= 0 && middle + TEXT / 2 <= 300);

            let is_apart = |(x, y): &Pixel| (left - x).abs() >= width || (middle - y).abs() >= TEXT;
            assert!(places[..i].iter().all(is_apart));
        }
    }

    #[test]
    fn label_goes_right_of_its_point_except_at_the_edge() {
        let corners = [(0, 0), (1_000, 300)];
        let near = (100, 100);
        let far = (990, 100);

        let places = place(&[(near, "a"), (far, "b")], &[near, far], corners);

        assert!(places[0].unwrap().0 > near.0 && places[1].unwrap().0 < far.0);
    }
}
