//! Handles the key presses of `tollgate top`.

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use tollgate_client::v1::{ChangeImportRequest, ImportAction};

use super::screen::Screen;

/// An action that a key press starts outside the screen.
pub enum Command {
    Quit,
    Change(ChangeImportRequest),
}

#[derive(Default)]
pub struct Keys {
    /// A cancellation that waits for the user's confirmation.
    unconfirmed: Option<ChangeImportRequest>,
}

impl Keys {
    /// Applies a key press to `screen`. Returns a command if the caller must quit, or send a request to the
    /// cluster.
    pub fn press(&mut self, key: KeyEvent, screen: &mut Screen) -> Option<Command> {
        screen.message = None;
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            self.unconfirmed = None;
            return (key.code == KeyCode::Char('c')).then_some(Command::Quit);
        }
        if let Some(request) = self.unconfirmed.take() {
            return matches!(key.code, KeyCode::Char('y' | 'Y')).then_some(Command::Change(request));
        }
        // This gives `None` unless an import is selected, so `p`, `r` and `x` then do nothing.
        let request = |action: ImportAction| {
            screen.selected_import().map(|import| ChangeImportRequest { action: action.into(), ..import })
        };
        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => return Some(Command::Quit),
            KeyCode::Char('p') => return request(ImportAction::Pause).map(Command::Change),
            KeyCode::Char('r') => return request(ImportAction::Resume).map(Command::Change),
            KeyCode::Char('x') => {
                self.unconfirmed = request(ImportAction::Cancel);
                let name = &self.unconfirmed.as_ref()?.consumer;
                screen.message = Some(format!("Cancel the waiting calls of {name}? [y/N]"));
            }
            KeyCode::Up | KeyCode::Char('k') => screen.move_selection(-1),
            KeyCode::Down | KeyCode::Char('j') => screen.move_selection(1),
            KeyCode::Char('h') => screen.shows_healthy_proxies = !screen.shows_healthy_proxies,
            KeyCode::Tab => screen.select_other_table(),
            _ => {}
        }
        None
    }
}
