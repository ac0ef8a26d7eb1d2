//! Decides which deferred calls a request may read and change.
//!
//! A Tollgate token gives access to the calls of its own team, on the resources that it covers. With the `administration`
//! permission, it gives access to the calls of all teams on these resources. Callers without a token form one team.
//!
//! Access is checked for a whole *line*, which is a queue of calls with the same team, resource, consumer and priority.

use http::{StatusCode, request::Parts};
use tokio::time::Instant;
use tollgate_client::v1::{Permission, Token};
use tollgate_model::{ResourceName, ResourcePattern};
use tollgate_proxy::{
    Reason, Refusal,
    toolkit::{Context, DECISION_TIME, take_token},
};
use tollgate_store::{LineLabels, Selector};

use crate::new_call::team;

/// The sender of an API request. The default value is a sender without a token.
#[derive(Default)]
pub struct Viewer {
    /// Empty for a sender without a token.
    team: String,
    token: Option<Token>,
    /// The resources that the token covers.
    patterns: Vec<ResourcePattern>,
    /// The token as the sender has written it. `token` holds its name and rights.
    secret: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Right {
    Read,
    Change,
}

impl Viewer {
    pub async fn identify(context: &Context, request: &mut Parts) -> Result<Viewer, Refusal> {
        let secret = take_token(request)?;
        // Name no resource, because the methods below check the rights for each line.
        let Some(bearer) = context.tokens.identify("", secret, Instant::now() + DECISION_TIME).await? else {
            return Ok(Viewer::default());
        };
        let check_response = &bearer.token;
        let token = check_response.token.clone();
        let mut patterns = Vec::new();
        if let Some(token) = &token {
            // A pattern that this proxy cannot parse covers nothing.
            patterns.extend(token.resources.iter().filter_map(|pattern| ResourcePattern::new(pattern).ok()));
        }
        Ok(Viewer { team: team(&bearer)?.to_owned(), token, patterns, secret: Some(bearer.secret) })
    }

    /// Whether the viewer may read or change the line's calls. Changing the calls of its own team needs `permits` or
    /// `administration`.
    pub fn may(&self, right: Right, line: &LineLabels) -> bool {
        if self.token.is_none() {
            return line.team == self.team;
        }
        let covers = ResourceName::new(&line.resource).is_ok_and(|name| self.covers(&name));
        let may_as_team_member =
            line.team == self.team && (right == Right::Read || self.token_has(Permission::Permits));
        covers && (may_as_team_member || self.token_has(Permission::Administration))
    }

    /// Whether the viewer has one of the permissions on a resource. Without a token, it has all.
    pub fn has_permission_on(&self, permissions: &[Permission], resource: &str) -> bool {
        if self.token.is_none() {
            return true;
        }
        let covers = ResourceName::or_template(resource).is_ok_and(|name| self.covers(&name));
        covers && self.has_any(permissions)
    }

    /// Whether the viewer has `administration` on `**`, or has no token.
    pub fn administers_everything(&self) -> bool {
        let Some(token) = &self.token else { return true };
        self.token_has(Permission::Administration) && token.resources.iter().any(|pattern| pattern == "**")
    }

    /// Whether the viewer has any of the permissions. Without a token, it has all.
    pub fn has_any(&self, permissions: &[Permission]) -> bool {
        self.token.is_none() || permissions.iter().any(|permission| self.token_has(*permission))
    }

    /// Narrows a selection to the lines that the viewer may change. `None` if it names another team.
    pub fn narrow(&self, lines: Selector) -> Option<Selector> {
        // Select only the resources that the token covers. Without a token, `None` allows all resources.
        let covered = self.token.as_ref().map(|token| token.resources.clone());
        if self.token_has(Permission::Administration) {
            return Some(Selector { covered, ..lines });
        }
        if lines.team.as_ref().is_some_and(|team| *team != self.team) {
            return None;
        }
        Some(Selector { covered, team: Some(self.team.clone()), ..lines })
    }

    /// The name of the viewer's token.
    pub fn name(&self) -> Option<&str> {
        self.token.as_ref().map(|token| token.name.as_str())
    }

    /// The secret of the viewer's token.
    pub fn secret(&self) -> Option<&str> {
        self.secret.as_deref()
    }

    pub fn may_change_any(&self) -> bool {
        self.has_any(&[Permission::Permits, Permission::Administration])
    }

    /// The secret of the viewer's token, if the line's calls may be sent with it instead of the token with which they were
    /// stored.
    pub fn token_for(&self, line: &LineLabels) -> Option<String> {
        let token = self.token.as_ref()?;
        let allows_all_consumers = token.consumers.is_empty();
        let allows_consumer = allows_all_consumers || token.consumers.contains(&line.consumer);
        let can_replace = line.team == self.team && self.token_has(Permission::Permits) && allows_consumer;
        if can_replace { self.secret.clone() } else { None }
    }

    fn covers(&self, name: &ResourceName) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(name))
    }

    fn token_has(&self, permission: Permission) -> bool {
        self.token.as_ref().is_some_and(|token| token.permissions().any(|own| own == permission))
    }
}

/// The 403 error for a viewer that tries to change calls without permission.
pub fn may_only_read() -> Refusal {
    Refusal::new(
        StatusCode::FORBIDDEN,
        Reason::NotPermitted,
        "the token needs `permits` or `administration` to change calls",
    )
}
