//! Converts Tollgate's own access tokens, with which clients authenticate, from and to wire types.

use tollgate_definitions::message::{Fields, Invalid, duration};
use tollgate_limiter::{
    BadName, Credential, Label, Nanos, Permissions, ResourcePattern, SecretHash, Token, TokenName, WallTime,
};
use tollgate_proto::v1::{self, Permission};

/// Maximum `valid_for` of a token: a hundred years. A token that should last longer needs no expiry.
const VALID_MAX: Nanos = Nanos::from_secs(100 * 365 * 86_400);

// A token must list resources, but need not list consumers.
const RESOURCES_MIN: usize = 1;
const CONSUMERS_MIN: usize = 0;

/// Parses and validates a `CreateToken` request. The token's credential is its certificate name, if it has
/// one, or else the secret whose hash is `hash`.
pub fn token(request: v1::CreateTokenRequest, hash: SecretHash, now: WallTime) -> Result<Token, Invalid> {
    let wire = request.token.ok_or_else(|| Invalid::field("token", "is required"))?;
    let mut fields = Fields::default();
    let token = fields.nested("token", |fields| parse_token(fields, wire, hash, now));
    fields.finish(token)
}

fn parse_token(fields: &mut Fields, wire: v1::Token, hash: SecretHash, now: WallTime) -> Option<Token> {
    let name = fields.name("name", TokenName::new(&wire.name));
    let resources = parse_names(fields, "resources", &wire.resources, RESOURCES_MIN, ResourcePattern::new);
    let consumers = parse_names(fields, "consumers", &wire.consumers, CONSUMERS_MIN, Label::new);
    let permissions = permissions(fields, &wire.permissions);
    let certificate = fields.name("certificate", Label::new(&wire.certificate.to_ascii_lowercase()));
    let valid_for = fields.span_within("valid_for", wire.valid_for, Nanos::from_secs(1)..=VALID_MAX);
    // The token's share of the cluster's capacity, such as leases. 0 means that the field is absent.
    let share_percent = match wire.share_percent {
        0 => Token::SHARE_PERCENT_DEFAULT,
        stated => fields.within("share_percent", stated.into(), 1..=100) as u32,
    };
    // `None` stands for the default team, which has the token's own name.
    let has_default_team = wire.team.is_empty() || wire.team == wire.name;
    let team = if has_default_team { None } else { fields.name("team", TokenName::new(&wire.team)) };

    let certificate = certificate?;
    Some(Token {
        name: name?,
        proof: if certificate.is_empty() {
            Credential::Secret(hash)
        } else {
            Credential::Certificate(certificate)
        },
        permissions,
        resources,
        consumers,
        ends_at: valid_for.map(|span| WallTime(now.0.saturating_add_unsigned(span.0))),
        share_percent,
        team,
    })
}

/// Parses a list of at least `count_min` names with `parse`. Records errors in `fields`, and omits the
/// invalid names.
fn parse_names<T>(
    fields: &mut Fields,
    field: &str,
    texts: &[String],
    count_min: usize,
    parse: fn(&str) -> Result<T, BadName>,
) -> Vec<T> {
    if !(count_min..=Token::ENTRIES_MAX).contains(&texts.len()) {
        fields.reject(
            field,
            format_args!("must be {count_min} to {}, not {}", Token::ENTRIES_MAX, texts.len()),
        );
        return Vec::new();
    }
    let mut names = Vec::new();
    for (index, text) in texts.iter().enumerate() {
        names.extend(fields.name(&format!("{field}[{index}]"), parse(text)));
    }
    names
}

fn permissions(fields: &mut Fields, numbers: &[i32]) -> Permissions {
    let mut permissions = Permissions::default();
    for number in numbers {
        match Permission::try_from(*number) {
            Ok(Permission::Permits) => permissions.permits = true,
            Ok(Permission::Reading) => permissions.reading = true,
            Ok(Permission::Administration) => permissions.administration = true,
            Ok(Permission::Unspecified) | Err(_) => {
                let problem = format_args!(
                    "must be PERMISSION_PERMITS, _READING or _ADMINISTRATION; {number} is not known"
                );
                fields.reject("permissions", problem);
            }
        }
    }
    if numbers.is_empty() {
        fields.reject("permissions", "is required: at least one");
    }
    permissions
}

/// Converts a token to its wire type, which has no secret.
pub fn to_wire(token: &Token, now: WallTime) -> v1::Token {
    let mut permissions = Vec::new();
    if token.permissions.permits {
        permissions.push(Permission::Permits.into());
    }
    if token.permissions.reading {
        permissions.push(Permission::Reading.into());
    }
    if token.permissions.administration {
        permissions.push(Permission::Administration.into());
    }

    // An expired token has no time left.
    let time_left = token.ends_at.map(|end| Nanos(u64::try_from(end.0 - now.0).unwrap_or(0)));
    v1::Token {
        name: token.name.to_string(),
        resources: token.resources.iter().map(ToString::to_string).collect(),
        permissions,
        consumers: token.consumers.iter().map(ToString::to_string).collect(),
        certificate: match &token.proof {
            Credential::Certificate(name) => name.to_string(),
            Credential::Secret(_) => String::new(),
        },
        valid_for: time_left.map(duration),
        share_percent: token.share_percent,
        team: token.team.as_ref().map(ToString::to_string).unwrap_or_default(),
    }
}
