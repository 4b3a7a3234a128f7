//! The timeline of a run as one self-contained HTML file: a lane for each replica with its faults
//! and its times as leader, and one for mints and failed reads.

use std::fmt::Write as _;

use super::Summary;
use crate::check::Violation;
use crate::history::{Event, Line, Nanos};

/// Pixels for one second.
const PIXELS_PER_SECOND: f64 = 6.0;
/// Height of a replica's lane with the space below it, in pixels.
const LANE_HEIGHT: usize = 46;
/// Left edge of the lanes, in pixels.
const LEFT: f64 = 90.0;
const TOP: usize = 30;

/// Returns the HTML of a history.
pub fn draw(history: &[Line], summary: &Summary, violations: &[Violation]) -> String {
    let places = history
        .iter()
        .filter_map(|line| match line.event {
            Event::ReplicaStarts { replica, .. } => Some(replica + 1),
            _ => None,
        })
        .max()
        .unwrap_or(summary.run.replicas);
    let width = LEFT + to_pixels(summary.length) + 40.0;
    let height = TOP + (places + 3) * LANE_HEIGHT;
    let mut svg = String::new();
    // Writing to a string does not fail.
    let _ = writeln!(
        svg,
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width:.0}" height="{height}" font-family="system-ui" font-size="11">"#
    );
    draw_axis(&mut svg, summary.length, height);
    for place in 0..places {
        draw_label(&mut svg, place, &format!("replica {place}"));
    }
    draw_label(&mut svg, places, "everyone");
    draw_label(&mut svg, places + 1, "mints");
    draw_label(&mut svg, places + 2, "reads");
    draw_leaders(&mut svg, history, summary.length);
    draw_faults(&mut svg, summary, places);
    draw_mints_and_reads(&mut svg, history, places);
    for violation in violations {
        let at = LEFT + to_pixels(violation.at);
        let _ = writeln!(
            svg,
            r##"<line x1="{at:.1}" x2="{at:.1}" y1="{TOP}" y2="{height}" stroke="#d00" stroke-width="2"><title>{}</title></line>"##,
            escape(&violation.to_string())
        );
    }
    svg.push_str("</svg>");
    page(summary, violations, &svg)
}

fn page(summary: &Summary, violations: &[Violation], svg: &str) -> String {
    let verdict = match violations.len() {
        0 => "no violations".to_owned(),
        n => format!("{n} violations, red"),
    };
    format!(
        "<!doctype html><meta charset=\"utf-8\"><title>chaos, seed {seed}</title>\
         <style>body{{font:14px system-ui;margin:1.5em}}div{{overflow-x:auto}}</style>\
         <h1>Seed {seed}, {replicas} replicas: {verdict}</h1>\
         <p>{mints} mints, {reads} reads, {faults} faults. Green: leads. Orange: a fault. \
         Dots: mints, red if refused. Point at an element for details.</p><div>{svg}</div>",
        seed = summary.run.seed,
        replicas = summary.run.replicas,
        mints = summary.mints,
        reads = summary.reads,
        faults = summary.injections.len(),
    )
}

fn draw_axis(svg: &mut String, length: Nanos, height: usize) {
    for tick in (0..=length / 1_000_000_000).step_by(10) {
        let at = LEFT + to_pixels(tick * 1_000_000_000);
        let _ = writeln!(
            svg,
            r##"<line x1="{at:.1}" x2="{at:.1}" y1="{TOP}" y2="{height}" stroke="#eee"/><text x="{at:.1}" y="{}" fill="#888">{tick} s</text>"##,
            TOP - 8
        );
    }
}

fn draw_label(svg: &mut String, lane: usize, text: &str) {
    let y = TOP + lane * LANE_HEIGHT + 20;
    let _ = writeln!(svg, r#"<text x="4" y="{y}">{}</text>"#, escape(text));
}

/// Draws the times of each leader.
fn draw_leaders(svg: &mut String, history: &[Line], length: Nanos) {
    let mut leadership: Option<(usize, Nanos)> = None;
    let close = |svg: &mut String, leadership: Option<(usize, Nanos)>, until: Nanos| {
        if let Some((place, since)) = leadership {
            draw_bar(svg, place, 30, (since, until), "#9c9", "leads");
        }
    };
    for line in history {
        if let Event::Leads { replica, .. } = line.event {
            close(svg, leadership, line.at);
            leadership = replica.map(|place| (place, line.at));
        }
    }
    close(svg, leadership, length);
}

/// Draws each fault in the lanes of its replicas, or in the lane "everyone" if it has none.
fn draw_faults(svg: &mut String, summary: &Summary, places: usize) {
    for injection in &summary.injections {
        let lanes = if injection.replicas.is_empty() {
            vec![places]
        } else {
            injection.replicas.clone()
        };
        let tooltip = format!(
            "{}: {} · {}",
            injection.family,
            injection.name,
            injection.evidence.as_deref().unwrap_or("no effect seen")
        );
        let (row, colour) = match injection.family.as_str() {
            "process" => (0, "#e94"),
            "network" => (10, "#48c"),
            _ => (20, "#a6a"),
        };
        for lane in lanes {
            draw_bar(
                svg,
                lane,
                row,
                (injection.began, injection.ended),
                colour,
                &tooltip,
            );
        }
    }
}

fn draw_mints_and_reads(svg: &mut String, history: &[Line], places: usize) {
    for line in history {
        let (lane, at, colour, tooltip) = match &line.event {
            Event::Mint {
                arrived, record, ..
            } => {
                let colour = match record.status {
                    Some(200) => "#3a3",
                    Some(_) => "#d33",
                    None => "#999",
                };
                let client = record.client.as_deref().unwrap_or("?");
                (places + 1, *arrived, colour, client.to_owned())
            }
            Event::ReadFailed { asked, reader, .. } => {
                (places + 2, *asked, "#d33", format!("{reader} failed"))
            }
            _ => continue,
        };
        let (cx, cy) = (LEFT + to_pixels(at), TOP + lane * LANE_HEIGHT + 18);
        let _ = writeln!(
            svg,
            r#"<circle cx="{cx:.1}" cy="{cy}" r="2.5" fill="{colour}"><title>{}</title></circle>"#,
            escape(&tooltip)
        );
    }
}

/// Draws a period, `row` pixels below the top of a lane.
fn draw_bar(
    svg: &mut String,
    lane: usize,
    row: usize,
    (from, until): (Nanos, Nanos),
    colour: &str,
    tooltip: &str,
) {
    let (left, y) = (LEFT + to_pixels(from), TOP + lane * LANE_HEIGHT + row);
    let width = (to_pixels(until) - to_pixels(from)).max(2.0);
    let _ = writeln!(
        svg,
        r#"<rect x="{left:.1}" y="{y}" width="{width:.1}" height="9" fill="{colour}" opacity="0.85"><title>{}</title></rect>"#,
        escape(tooltip)
    );
}

#[allow(clippy::cast_precision_loss, reason = "pixels")]
fn to_pixels(at: Nanos) -> f64 {
    at as f64 / 1e9 * PIXELS_PER_SECOND
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('"', "&quot;")
}
