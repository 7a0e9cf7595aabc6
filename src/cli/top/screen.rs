//! Draws the figures on the terminal, until somebody presses q.

use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Cell, Paragraph, Row as TableRow, Table};
use ratatui::{DefaultTerminal, Frame};
use tokio::sync::mpsc;

use super::Watch;
use super::figures::{COLUMNS, Figures, Row};
use crate::cli::failure::Failure;

/// The widths of [`COLUMNS`]; the first takes what is left.
const WIDTHS: [u16; 11] = [16, 9, 14, 10, 9, 8, 9, 10, 9, 7, 10];

/// Shows the cluster until a key ends it.
pub(super) async fn show(mut watch: Watch) -> Result<(), Failure> {
    let mut terminal = ratatui::try_init().map_err(|error| {
        Failure::Failed(format!(
            "failed to initialize the terminal: {error}; try --once"
        ))
    })?;
    let shown = run(&mut watch, &mut terminal).await;
    ratatui::restore();
    shown
}

async fn run(watch: &mut Watch, terminal: &mut DefaultTerminal) -> Result<(), Failure> {
    let mut end = keys();
    let draw = |terminal: &mut DefaultTerminal, shown: Result<&Figures, &str>| {
        let drawn = terminal.draw(|frame| draw(frame, shown)).map(|_| ());
        drawn.map_err(|error| Failure::Failed(format!("failed to draw to the terminal: {error}")))
    };
    draw(terminal, Err("collecting metrics…"))?;
    loop {
        let next = tokio::select! {
            next = watch.next() => next,
            _ = end.recv() => return Ok(()),
        };
        match next {
            Ok(figures) => draw(terminal, Ok(&figures))?,
            // The cluster may be back in a moment.
            Err(Failure::Failed(why)) => draw(terminal, Err(&why))?,
            Err(usage) => return Err(usage),
        }
    }
}

/// Tells of the key that ends the display. A terminal is read by a thread of its own, which ends with the process.
fn keys() -> mpsc::Receiver<()> {
    let (pressed, end) = mpsc::channel(1);
    std::thread::spawn(move || {
        while let Ok(event) = event::read() {
            let Event::Key(key) = event else {
                continue;
            };
            let is_ctrl_c =
                key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
            let is_end = matches!(key.code, KeyCode::Char('q') | KeyCode::Esc) || is_ctrl_c;
            if is_end && key.kind == KeyEventKind::Press && pressed.blocking_send(()).is_err() {
                return;
            }
        }
    });
    end
}

fn draw(frame: &mut Frame<'_>, shown: Result<&Figures, &str>) {
    let [head, body, foot] = Layout::vertical([
        Constraint::Length(2),
        Constraint::Min(1),
        Constraint::Length(1),
    ])
    .areas(frame.area());
    let headline = shown.map_or_else(ToOwned::to_owned, Figures::headline);
    let style = match shown {
        Ok(figures) if figures.leaders.len() == 1 => Style::new().bold(),
        _ => Style::new().bold().fg(Color::Red),
    };
    frame.render_widget(Paragraph::new(headline).style(style), head);
    if let Ok(figures) = shown {
        let heads = COLUMNS.map(|column| Cell::from(column.to_uppercase()));
        let rows = figures.processes.iter().map(row);
        let table = Table::new(rows, WIDTHS).header(TableRow::new(heads).dim());
        frame.render_widget(table, body);
    }
    frame.render_widget(Line::from("press q to quit").dim(), foot);
}

fn row(row: &Row) -> TableRow<'static> {
    let cells = row.cells();
    let color = match row.state.as_str() {
        "no answer" | "no lease" => Color::Red,
        "leads" => Color::Green,
        _ => Color::Reset,
    };
    let cells = COLUMNS.map(|column| Cell::from(cells[column].clone()));
    TableRow::new(cells).style(Style::new().fg(color))
}
