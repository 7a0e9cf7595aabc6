//! The interactive screen of `gcache top`: key handling, scrolling and drawing.

use std::io::IsTerminal;

use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Style, Stylize};
use ratatui::text::{Line as StyledLine, Span};
use ratatui::widgets::Paragraph;
use ratatui::{DefaultTerminal, Frame};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep_until;

use super::TopView;
use super::layout::{Line, Tone};
use super::sampler::Sampler;
use super::views::Snapshot;
use crate::cli::failure::Failure;
use gcache_runtime::task::boxed_local;

/// The capacity of the terminal event queue. The reader thread blocks when the queue is full.
const EVENT_QUEUE: usize = 16;

/// The views in the order of the footer, with their keys.
const VIEWS: [(char, TopView, &str); 3] = [
    ('p', TopView::Processes, "processes"),
    ('g', TopView::Groups, "groups"),
    ('k', TopView::Keys, "hot keys"),
];

/// Shows the cluster until the user quits.
pub(super) async fn show(sampler: Sampler, view: TopView) -> Result<(), Failure> {
    if !std::io::stdout().is_terminal() {
        return Err(Failure::Failed(
            "stdout is not a terminal; use --once or --json".into(),
        ));
    }
    let mut terminal = ratatui::try_init().map_err(|error| {
        Failure::Failed(format!(
            "failed to initialize the terminal: {error}; try --once"
        ))
    })?;
    let (select_view, selected_view) = watch::channel(view);
    let (publish, snapshots) = watch::channel(None);
    // Sampling runs concurrently, so that an unresponsive cluster does not delay key presses.
    let result = tokio::select! {
        result = interact(&mut terminal, select_view, snapshots) => result,
        () = boxed_local(collect(sampler, selected_view, publish)) => Ok(()),
    };
    ratatui::restore();
    result
}

/// Publishes a snapshot every interval, and whenever the view changes. Never returns.
async fn collect(
    mut sampler: Sampler,
    mut view: watch::Receiver<TopView>,
    publish: watch::Sender<Option<Snapshot>>,
) {
    let mut sample = None;
    loop {
        let is_due = tokio::select! {
            () = sleep_until(sampler.due()) => true,
            Ok(()) = view.changed() => false,
        };
        if is_due {
            sample = Some(sampler.sample().await);
        }
        let Some((stats, error)) = sample.clone() else {
            continue;
        };
        // Listing hot keys briefly locks each node's estimator, so it happens only on demand.
        let wants_keys = *view.borrow_and_update() == TopView::Keys;
        let hot_keys = if wants_keys {
            Some(sampler.hot_keys().await.map_err(Failure::text))
        } else {
            None
        };
        publish.send_replace(Some(Snapshot {
            stats,
            error,
            hot_keys,
        }));
    }
}

async fn interact(
    terminal: &mut DefaultTerminal,
    select_view: watch::Sender<TopView>,
    mut snapshots: watch::Receiver<Option<Snapshot>>,
) -> Result<(), Failure> {
    let mut events = read_events();
    let mut screen = Screen::new(*select_view.borrow());
    loop {
        terminal
            .draw(|frame| screen.draw(frame, snapshots.borrow_and_update().as_ref()))
            .map_err(|error| Failure::Failed(format!("failed to draw to the terminal: {error}")))?;
        let event = tokio::select! {
            Ok(()) = snapshots.changed() => continue,
            event = events.recv() => event,
        };
        match event {
            Some(Event::Key(key)) if is_quit(key) => return Ok(()),
            Some(Event::Key(key)) if key.kind != KeyEventKind::Release => screen.press(key.code),
            // Other events, such as a resize, only need a redraw.
            Some(_) => {}
            None => return Err(Failure::Failed("failed to read from the terminal".into())),
        }
        select_view.send_if_modified(|view| std::mem::replace(view, screen.view) != screen.view);
    }
}

/// Reads terminal events on a thread, which ends with the process.
fn read_events() -> mpsc::Receiver<Event> {
    let (sender, events) = mpsc::channel(EVENT_QUEUE);
    std::thread::spawn(move || {
        while let Ok(event) = event::read() {
            if sender.blocking_send(event).is_err() {
                return;
            }
        }
    });
    events
}

fn is_quit(key: KeyEvent) -> bool {
    let is_ctrl_c = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
    is_ctrl_c || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc)
}

/// The selected view and its scroll position.
struct Screen {
    view: TopView,
    /// Lines scrolled off the top. Drawing clamps it to the length of the view.
    offset: usize,
    /// Lines that the Page Up and Page Down keys scroll.
    page: usize,
}

impl Screen {
    fn new(view: TopView) -> Self {
        Self {
            view,
            offset: 0,
            page: 1,
        }
    }

    fn press(&mut self, key: KeyCode) {
        match key {
            KeyCode::Up => self.offset = self.offset.saturating_sub(1),
            KeyCode::Down => self.offset = self.offset.saturating_add(1),
            KeyCode::PageUp => self.offset = self.offset.saturating_sub(self.page),
            KeyCode::PageDown => self.offset = self.offset.saturating_add(self.page),
            KeyCode::Home => self.offset = 0,
            KeyCode::End => self.offset = usize::MAX,
            KeyCode::Tab => {
                let current = VIEWS.iter().position(|(_, view, _)| *view == self.view);
                *self = Self::new(VIEWS[(current.unwrap_or(0) + 1) % VIEWS.len()].1);
            }
            KeyCode::Char(pressed) => {
                if let Some((_, view, _)) = VIEWS.iter().find(|(key, ..)| *key == pressed) {
                    *self = Self::new(*view);
                }
            }
            _ => {}
        }
    }

    fn draw(&mut self, frame: &mut Frame<'_>, snapshot: Option<&Snapshot>) {
        let width = usize::from(frame.area().width);
        let (headline, lines) = match snapshot {
            Some(snapshot) => (snapshot.headline(width), snapshot.body(self.view, width)),
            None => (
                vec![Line::new("collecting metrics…", Tone::Normal, width)],
                Vec::new(),
            ),
        };
        let [head, body, foot] = Layout::vertical([
            Constraint::Length(u16::try_from(headline.len() + 1).unwrap_or(u16::MAX)),
            Constraint::Min(1),
            Constraint::Length(1),
        ])
        .areas(frame.area());
        let height = usize::from(body.height);
        self.page = height.saturating_sub(1).max(1);
        self.offset = self.offset.min(lines.len().saturating_sub(height));
        let mut visible: Vec<&Line> = lines.iter().skip(self.offset).take(height).collect();
        // Pin the header of a partly scrolled table to the first visible line.
        let header = lines
            .iter()
            .take(self.offset + 1)
            .rfind(|line| line.tone == Tone::Header);
        if let (Some(header), Some(first)) = (header, visible.first_mut()) {
            *first = header;
        }
        let below = lines.len() - self.offset - visible.len();
        frame.render_widget(paragraph(headline.iter()).bold(), head);
        frame.render_widget(paragraph(visible.into_iter()), body);
        frame.render_widget(self.footer(below), foot);
    }

    /// Builds the footer. The counts of hidden lines come first, so that they remain visible in a narrow terminal.
    fn footer(&self, below: usize) -> StyledLine<'static> {
        let mut spans = Vec::new();
        for (arrow, hidden) in [('↑', self.offset), ('↓', below)] {
            if hidden > 0 {
                spans.push(Span::raw(format!("{arrow} {hidden} more  ")).bold());
            }
        }
        for (key, view, name) in VIEWS {
            let span = Span::raw(format!("[{key}] {name}"));
            spans.push(if view == self.view {
                span.reversed()
            } else {
                span.dim()
            });
            spans.push(Span::raw("  "));
        }
        spans.push(Span::raw("[q] quit").dim());
        StyledLine::from(spans)
    }
}

fn paragraph<'a>(lines: impl Iterator<Item = &'a Line>) -> Paragraph<'a> {
    let styled = lines.map(|line| {
        let style = match line.tone {
            Tone::Normal => Style::new(),
            Tone::Header => Style::new().dim(),
            Tone::Good => Style::new().green(),
            Tone::Bad => Style::new().red(),
        };
        StyledLine::styled(line.text.as_str(), style)
    });
    Paragraph::new(styled.collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::super::views::tests::large_cluster;
    use super::*;

    fn render(keys: &[KeyCode], width: u16, height: u16) -> String {
        let (mut screen, snapshot) = (Screen::new(TopView::Processes), large_cluster(40));
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        for key in [KeyCode::Null].iter().chain(keys) {
            screen.press(*key);
            terminal
                .draw(|frame| screen.draw(frame, Some(&snapshot)))
                .unwrap();
        }
        terminal.backend().to_string()
    }

    #[test]
    fn keys_scroll_and_change_the_view_and_hidden_lines_are_counted() {
        use KeyCode::{Char, Down, End, Home, PageDown, Tab, Up};
        let cases: [(&[KeyCode], &[&str]); 7] = [
            (&[Up], &["NODE", "00017 ", "↓ 25 more"]),
            (
                &[PageDown],
                &["NODE", "00018 ", "↑ 18 more  ↓ 7 more", "[q] quit"],
            ),
            (&[End, Down], &["NODE", "FRONTEND", "↑ 25 more  [p]"]),
            (&[End, Home], &["\"↓ 25 more"]),
            (&[End, Char('g')], &["ENTRIES"]),
            (&[Char('k')], &["OWNER"]),
            (&[Tab, Tab, Tab], &["NODE"]),
        ];
        for (keys, expected) in cases {
            let text = render(keys, 80, 24);
            assert!(
                expected.iter().all(|part| text.contains(part)),
                "{keys:?}\n{text}"
            );
            // A tiny terminal must not cause a panic.
            render(keys, 2, 1);
        }
    }
}
