//! A reason why requests wait, and how badly it affects a resource.

/// How well permits are granted, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// None are granted, and that will not change soon.
    Stopped,
    /// Some have to wait: for a moment, or for certain operations, keys or consumers.
    Limited,
    /// All limits have room.
    Granting,
}

impl State {
    /// The state's name in JSON and on screens.
    pub fn word(self) -> &'static str {
        match self {
            State::Stopped => "stopped",
            State::Limited => "limited",
            State::Granting => "granting",
        }
    }
}

/// One reason why requests wait, such as a pause or a full limit.
pub(super) struct Obstacle {
    pub state: State,
    pub sentence: String,
    /// Replaces a sentence that speaks of grants, while another obstacle stops the resource.
    pub sentence_during_stop: Option<String>,
    /// The limit that the sentence names.
    pub limit: Option<String>,
    /// Whether work merely uses all of a rate.
    pub is_normal: bool,
    /// Whether some calls stay stopped for long unless a person acts.
    pub needs_action: bool,
}

impl Obstacle {
    pub(super) fn new(state: State, sentence: String) -> Obstacle {
        Obstacle {
            state,
            sentence,
            sentence_during_stop: None,
            limit: None,
            is_normal: false,
            needs_action: false,
        }
    }

    pub(super) fn limited(sentence: String) -> Obstacle {
        Obstacle::new(State::Limited, sentence)
    }

    pub(super) fn needing_action(self) -> Obstacle {
        Obstacle { needs_action: true, ..self }
    }

    pub(super) fn or_during_stop(self, sentence: String) -> Obstacle {
        Obstacle { sentence_during_stop: Some(sentence), ..self }
    }

    /// The obstacle as it is described while the resource grants nothing.
    pub(super) fn during_stop(mut self) -> Obstacle {
        if let Some(sentence) = self.sentence_during_stop.take() {
            self.sentence = sentence;
        }
        self
    }

    pub(super) fn with_limit(self, limit: &str) -> Obstacle {
        Obstacle { limit: Some(limit.to_owned()), ..self }
    }
}
