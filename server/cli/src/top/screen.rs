//! What `tollgate top` draws.

use ratatui::{
    Frame,
    layout::{Constraint, Layout},
    style::{Color, Modifier, Style, Stylize},
    text::{Line, Span},
    widgets::{Block, Borders, Cell, Paragraph, Row as TableRow, Table, TableState, Wrap},
};
use tollgate_presentation::{
    overview::{Fullest, Row},
    why::State,
};

use super::{
    super::{
        duration,
        table::{table, thousands},
    },
    Reading,
};

const HEADINGS: [&str; 7] = ["RESOURCE", "STATE", "FULLEST LIMIT", "USED", "WAITING", "OLDEST", "SLOTS"];

/// Of the bar that shows how full a limit is.
const BAR_CELLS: u64 = 10;

/// Room for the sentences about the chosen resource.
const SENTENCES_LINES: u16 = 8;

/// The resources, and which of them is chosen.
#[derive(Default)]
pub struct Screen {
    rows: Vec<Row>,
    /// By name: rows change places.
    chosen: Option<String>,
    problem: Option<String>,
}

impl Screen {
    /// Takes what was read. If that failed, the rows stay, and the problem is shown with them.
    pub fn update(&mut self, reading: &Reading) {
        self.problem = reading.as_ref().err().cloned();
        if let Ok(rows) = reading {
            self.rows.clone_from(rows);
        }
    }

    /// Chooses the row that is so many below.
    pub fn choose(&mut self, below: isize) {
        let last = self.rows.len().saturating_sub(1);
        let next = self.place().saturating_add_signed(below).min(last);
        self.chosen = self.rows.get(next).map(|row| row.name.clone());
    }

    fn place(&self) -> usize {
        let is_chosen = |row: &Row| self.chosen.as_ref() == Some(&row.name);
        self.rows.iter().position(is_chosen).unwrap_or_default()
    }

    pub fn draw(&self, frame: &mut Frame<'_>) {
        let parts = [
            Constraint::Length(2),
            Constraint::Min(3),
            Constraint::Length(SENTENCES_LINES),
            Constraint::Length(1),
        ];
        let [summary, resources, sentences, keys] = Layout::vertical(parts).areas(frame.area());
        frame.render_widget(self.summary(), summary);
        let widths = [
            Constraint::Fill(3),
            Constraint::Length(9),
            Constraint::Fill(2),
            Constraint::Length(16),
            Constraint::Length(9),
            Constraint::Length(8),
            Constraint::Length(7),
        ];
        let table = Table::new(self.rows.iter().map(table_row), widths)
            .header(TableRow::new(HEADINGS).style(Modifier::BOLD))
            .row_highlight_style(Modifier::REVERSED);
        let mut state = TableState::default().with_selected(Some(self.place()));
        frame.render_stateful_widget(table, resources, &mut state);
        if let Some(row) = self.rows.get(self.place()) {
            let lines: Vec<_> =
                row.explanation.sentences.iter().map(|sentence| Line::raw(sentence.as_str())).collect();
            let block = Block::new().borders(Borders::TOP).title(row.name.as_str().bold());
            frame.render_widget(Paragraph::new(lines).wrap(Wrap { trim: true }).block(block), sentences);
        }
        frame.render_widget(Line::raw("↑ ↓ select   q quit").dim(), keys);
    }

    fn summary(&self) -> Line<'_> {
        if let Some(problem) = &self.problem {
            return Line::raw(format!("not up to date: {problem}")).red();
        }
        if self.rows.is_empty() {
            return Line::raw("no resources; create some with `tollgate resource apply -f FILE`");
        }
        let number = |is: fn(&Row) -> bool| self.rows.iter().filter(|row| is(row)).count();
        let part = |number: u64, what: &str, color: Color| {
            let style = if number == 0 { Style::new() } else { Style::new().fg(color).bold() };
            [Span::styled(thousands(number), style), Span::raw(format!(" {what}   "))]
        };
        let stopped = number(|row| row.explanation.state == State::Stopped) as u64;
        let waiting = self.rows.iter().map(|row| row.waiting).sum();
        let parts = [
            part(self.rows.len() as u64, "resources", Color::Reset),
            part(stopped, "stopped", Color::Red),
            part(number(|row| row.failing) as u64, "with a vendor that fails", Color::Red),
            part(number(Row::is_near) as u64, "near a limit", Color::Yellow),
            part(waiting, "requests wait", Color::Yellow),
        ];
        Line::from(parts.concat())
    }
}

fn table_row(row: &Row) -> TableRow<'_> {
    let color = match row.explanation.state {
        State::Stopped => Color::Red,
        State::Limited => Color::Yellow,
        State::Granting => Color::Green,
    };
    let [name, state, limit, used, waiting, oldest, held] = cells(row);
    let bar = row.fullest.as_ref().map(|fullest| {
        let filled = (fullest.percent.min(100) * BAR_CELLS).div_ceil(100) as usize;
        format!("{}{} ", "█".repeat(filled), "░".repeat(BAR_CELLS as usize - filled))
    });
    let used = Line::from(vec![
        Span::styled(bar.unwrap_or_default(), used_color(row.fullest.as_ref())),
        used.into(),
    ]);
    TableRow::new([
        Cell::from(name),
        Cell::from(state).style(color),
        Cell::from(limit),
        Cell::from(used),
        Cell::from(waiting),
        Cell::from(oldest),
        Cell::from(held),
    ])
}

fn used_color(fullest: Option<&Fullest>) -> Color {
    if fullest.is_some_and(|fullest| fullest.near) { Color::Yellow } else { Color::Cyan }
}

/// The same as a table of text, for pipes.
pub fn plain(rows: &[Row]) -> String {
    table(HEADINGS, &rows.iter().map(cells).collect::<Vec<_>>())
}

fn cells(row: &Row) -> [String; 7] {
    let limit = row.fullest.as_ref().map(|fullest| match fullest.scope_value.as_str() {
        "" => fullest.limit.clone(),
        value => format!("{} of {value}", fullest.limit),
    });
    let used = row.fullest.as_ref().map(|fullest| format!("{}%", fullest.percent));
    let oldest = if row.waiting == 0 { "-".to_owned() } else { duration::human(row.oldest_wait) };
    [
        row.name.clone(),
        row.explanation.state.word().to_owned(),
        limit.unwrap_or_else(|| "-".to_owned()),
        used.unwrap_or_else(|| "-".to_owned()),
        thousands(row.waiting),
        oldest,
        thousands(row.held as u64),
    ]
}

#[cfg(test)]
mod tests {
    use ratatui::{Terminal, backend::TestBackend};
    use tollgate_client::v1::{GetResourceUsageResponse, Pause, Resource};

    use super::*;

    fn drawn(screen: &Screen) -> String {
        let mut terminal = Terminal::new(TestBackend::new(120, 20)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        terminal.backend().to_string()
    }

    fn rows() -> Vec<Row> {
        let resource = Resource { name: "b".into(), pause: Some(Pause::default()), ..Resource::default() };
        let paused = GetResourceUsageResponse { resource: Some(resource), waiting: 3, ..Default::default() };
        vec![Row::new("a", &GetResourceUsageResponse::default()), Row::new("b", &paused)]
    }

    #[test]
    fn the_chosen_resource_is_explained_also_when_rows_change_places() {
        let mut screen = Screen::default();
        screen.update(&Ok(rows()));
        assert!(drawn(&screen).contains("Permits are granted"));
        screen.choose(1);
        screen.choose(1);
        assert!(drawn(&screen).contains("Nothing is granted until somebody resumes it"));
        screen.update(&Ok(rows().into_iter().rev().collect()));
        let text = drawn(&screen);
        assert!(text.contains("Nothing is granted until somebody resumes it"), "{text}");
        assert!(text.contains("2 resources   1 stopped"), "{text}");
    }

    #[test]
    fn what_was_read_stays_when_no_node_answers() {
        let mut screen = Screen::default();
        screen.update(&Ok(rows()));
        screen.update(&Err("no node answers".into()));
        let text = drawn(&screen);
        assert!(text.contains("not up to date: no node answers") && text.contains("stopped"), "{text}");
    }
}
