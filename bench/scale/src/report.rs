//! Measures the points of a curve in turns, and writes its table and its plot.

use std::path::Path;
use std::rc::Rc;

use anyhow::Result;

use crate::contender::Library;
use crate::cores::OneCore;
use crate::curves::Curve;
use crate::page::Page;
use crate::stats::{largest, median, smallest};
use crate::store::{Kind, Store};
use crate::svg::{Anchor, Svg};

/// One library on one store: for each size, what its rounds have measured.
struct Line {
    name: String,
    colour: &'static str,
    rounds: Vec<Vec<f64>>,
}

pub(crate) fn write(folder: &Path, curve: &Curve) -> Result<()> {
    let Curve { name, x, y, .. } = curve;
    let mut page = Page::begin(folder, &format!("{name}.md"))?;
    page.say(&format!(
        "# Scale: {x}\n\n{y}. Rounds: {}; a number is their median, followed by the smallest – the largest. \
         [README](../../README.md#scale) has the method.\n\n![{y}]({name}.svg)",
        curve.rounds
    ))?;
    let mut lines = Vec::new();
    for store in curve.stores {
        lines.extend(measure(&mut page, curve, *store)?);
    }
    let sizes: Vec<_> = curve.sizes.iter().map(u32::to_string).collect();
    page.say(&format!("\n| {x} | {} | worst / first |", sizes.join(" | ")))?;
    page.say(&format!("|---|{}", "---:|".repeat(sizes.len() + 1)))?;
    for Line { name, rounds, .. } in &lines {
        let cells: Vec<_> = rounds.iter().map(|values| cell(values)).collect();
        let medians: Vec<_> = rounds.iter().map(|values| median(values)).collect();
        let growth = largest(&medians) / medians[0];
        page.say(&format!("| {name} | {} | {growth:.2} |", cells.join(" | ")))?;
    }
    std::fs::write(folder.join(format!("{name}.svg")), plot(curve, &lines))?;
    page.end()
}

/// Measures our locks and another crate on one kind of store. Each size has a server of its own.
fn measure(
    page: &mut Page,
    curve: &Curve,
    (kind, other, most): (Kind, Library, u32),
) -> Result<[Line; 2]> {
    let _core = curve.one_core.then(OneCore::enter).transpose()?;
    let libraries = [Library::Ours, other];
    let colours = if kind == Kind::Redis { ["#c0392b", "#eeb0a8"] } else { ["#1f5fa8", "#a5c6ea"] };
    let mut lines = [0, 1].map(|line| Line {
        name: format!("{}, {}", kind.name(), libraries[line].name()),
        colour: colours[line],
        rounds: vec![Vec::new(); curve.sizes.len()],
    });
    let (mut stores, mut points) = (Vec::new(), Vec::new());
    for (place, &size) in curve.sizes.iter().enumerate() {
        let store = Rc::new(Store::start(kind, false)?);
        (curve.prepare)(&store, size)?;
        for line in [0, 1].into_iter().filter(|line| *line == 0 || size <= most) {
            points.push((line, place, (curve.probe)(Rc::clone(&store), libraries[line], size)?));
        }
        stores.push(store);
    }
    for _ in 0..curve.rounds {
        for (line, place, probe) in &mut points {
            let what = format!("{} at {}", lines[*line].name, curve.sizes[*place]);
            match probe() {
                Ok(value) => lines[*line].rounds[*place].push(value),
                Err(error) if *line == 0 => page.fail(&format!("{what}: {error:#}"))?,
                Err(error) => page.say(&format!("\nA round is missing for {what}: {error:#}"))?,
            }
        }
        points.reverse();
    }
    Ok(lines)
}

fn cell(values: &[f64]) -> String {
    let (middle, low, high) = (median(values), smallest(values), largest(values));
    match values {
        [] => "–".to_owned(),
        [only] => format!("{only:.1}"),
        _ => format!("{middle:.0} ({low:.0} – {high:.0})"),
    }
}

/// Draws the medians. Both axes are logarithmic.
fn plot(curve: &Curve, lines: &[Line]) -> String {
    let (left, right, top, bottom) = (70.0, 510.0, 40.0, 300.0);
    let points = |line: &Line| -> Vec<_> {
        let measured =
            curve.sizes.iter().zip(&line.rounds).filter(|(_, values)| !values.is_empty());
        measured.map(|(size, values)| (f64::from(*size).log10(), median(values).log10())).collect()
    };
    let (xs, ys): (Vec<_>, Vec<_>) = lines.iter().flat_map(points).unzip();
    let (low, high) = (smallest(&ys).floor(), largest(&ys).floor() + 1.0);
    let x = |x: f64| left + (x - smallest(&xs)) / (largest(&xs) - smallest(&xs)) * (right - left);
    let y = |y: f64| bottom - (y - low) / (high - low) * (bottom - top);

    let mut svg = Svg::new(750.0, 350.0);
    svg.text(left, 20.0, Anchor::Start, curve.y);
    svg.text(f64::midpoint(left, right), bottom + 40.0, Anchor::Middle, curve.x);
    for power in (-3..9).map(f64::from).filter(|power| (low..=high).contains(power)) {
        svg.line((left, y(power)), (right, y(power)), "#dddddd", 1.0);
        svg.text(left - 10.0, y(power) + 4.0, Anchor::End, &10_f64.powf(power).to_string());
    }
    for size in curve.sizes {
        svg.text(x(f64::from(*size).log10()), bottom + 18.0, Anchor::Middle, &size.to_string());
    }
    for (number, line) in (0..).zip(lines) {
        let points: Vec<_> =
            points(line).into_iter().map(|point| (x(point.0), y(point.1))).collect();
        points.windows(2).for_each(|pair| svg.line(pair[0], pair[1], line.colour, 2.0));
        points.iter().for_each(|(x, y)| svg.rect(x - 3.0, y - 3.0, 6.0, 6.0, line.colour));
        let legend = top + 20.0 * f64::from(number);
        svg.rect(right + 25.0, legend, 12.0, 12.0, line.colour);
        svg.text(right + 43.0, legend + 10.0, Anchor::Start, &line.name);
    }
    svg.finish()
}
