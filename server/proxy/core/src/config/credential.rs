//! Reads an upstream's `[[upstream.credential]]` tables, which say where the proxy gets the secrets for a
//! vendor.
//!
//! An upstream may serve many customers, its "tenants". Each then has its own secrets: in files with
//! `{tenant}` in their path, or submitted through the proxy's API, which is called "connecting" the tenant.
//!
//! A credential is either a fixed secret or an OAuth "grant": an authorization with which the proxy gets
//! access tokens.

use std::{ops::RangeInclusive, str::FromStr, time::Duration};

use http::uri::PathAndQuery;
use tollgate_definitions::{
    duration,
    toml_reader::{Reader, Section},
};
use tollgate_net::secret::SecretSource;
use tollgate_vendors::{
    credential::Placement,
    route::{OriginPattern, TENANT},
};

use super::Tenant;

const REFRESH_EVERY: Duration = Duration::from_secs(6 * 3_600);
const REFRESH_EVERY_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(365 * 86_400);

#[derive(Clone, Debug)]
pub struct CredentialConfig {
    /// The name under which the resource counts this credential's calls. Empty if the resource names no keys.
    pub key: String,
    pub source: Source,
    /// Where the credential goes in a request, such as a header or a query parameter. `None` leaves the
    /// choice to the preset.
    pub placement: Option<Placement>,
}

#[derive(Clone, Debug)]
pub enum Source {
    Secret(SecretSource),
    OAuth(Box<OAuthConfig>),
}

/// How to get OAuth 2 access tokens (RFC 6749). The secrets that are set select the `GrantType`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct OAuthConfig {
    pub token_url: TokenUrl,
    pub client_id: SecretSource,
    /// `None` for a public client.
    pub client_secret: Option<SecretSource>,
    /// Whether the client authenticates by Basic authentication, rather than in the body.
    pub uses_basic: bool,
    /// The first refresh token, for the refresh token grant.
    pub refresh_token: Option<SecretSource>,
    /// The signing key for the JWT bearer grant.
    pub private_key: Option<SecretSource>,
    /// The user in whose name the JWT bearer grant asks for tokens.
    pub subject: Option<SecretSource>,
    /// `scope` and `audience`, if they are set.
    pub parameters: Vec<(&'static str, String)>,
    /// A refresh token is used at least this often, so that it does not lapse.
    pub refresh_every: Duration,
    /// Whether the vendor still accepts a refresh token that it has replaced.
    pub is_reusable: bool,
    /// The tenant that the grant is for. Empty if all calls share the grant.
    pub tenant: String,
    /// The version at which the tenant was last removed, or 0. It tells apart customers who have had the same
    /// name.
    pub removed_at: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TokenUrl {
    pub origin: OriginPattern,
    pub target: PathAndQuery,
}

impl TokenUrl {
    /// As in `https://{tenant}.example.com/token`.
    fn has_tenant_in_host(&self) -> bool {
        self.origin.has_tenant()
    }

    /// As in `https://login.example.com/{tenant}/token`.
    fn has_tenant_in_target(&self) -> bool {
        self.target.as_str().contains(TENANT)
    }
}

/// What the proxy exchanges for an access token.
enum GrantType<'c> {
    RefreshToken(&'c SecretSource),
    JwtBearer { private_key: &'c SecretSource },
    ClientCredentials,
}

impl CredentialConfig {
    /// Whether tenants get different credentials, if only because of a setting such as
    /// `subject = "{tenant}@example.com"`.
    pub fn varies_by_tenant(&self) -> bool {
        self.secrets().any(SecretSource::varies_by_tenant)
            || matches!(&self.source, Source::OAuth(oauth) if oauth.token_url.has_tenant_in_target())
    }

    /// Whether each tenant must supply a secret, in its own file or by being connected. An invented tenant
    /// then has no credential.
    pub fn needs_secret_from_tenant(&self) -> bool {
        self.secrets().any(SecretSource::needs_secret_per_tenant)
    }

    /// The sources of all secrets that the credential needs.
    pub fn secrets(&self) -> impl Iterator<Item = &SecretSource> {
        self.fields().map(|(_, source)| source)
    }

    /// The sources of all secrets, each with its field name in the request that connects a tenant.
    pub fn fields(&self) -> impl Iterator<Item = (String, &SecretSource)> {
        let fields = match &self.source {
            Source::Secret(source) => vec![("secret", source)],
            Source::OAuth(oauth) => oauth.fields().collect(),
        };
        fields.into_iter().map(|(name, source)| (self.field(name), source))
    }

    /// The source of one tenant's credential.
    pub fn source_of(&self, tenant: &Tenant) -> Result<Source, String> {
        let resolve = |name: &str, configured: &SecretSource| tenant.source(&self.field(name), configured);
        Ok(match &self.source {
            Source::Secret(secret) => Source::Secret(resolve("secret", secret)),
            Source::OAuth(oauth) => Source::OAuth(Box::new(oauth.for_tenant(tenant, resolve)?)),
        })
    }

    /// Prefixes a field's name with the credential's key, as in `backup.client_id`.
    fn field(&self, name: &str) -> String {
        if self.key.is_empty() { name.to_owned() } else { format!("{}.{name}", self.key) }
    }

    pub fn read<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>) -> Option<CredentialConfig> {
        let has_secret = ["file", "env", "connected"].iter().any(|key| section.has(key));
        if !has_secret && !section.has("oauth") {
            reader.reject(
                &section,
                "file",
                "is required: the file that holds the secret, or else `env`, `connected` or `oauth`",
            );
        } else if has_secret && section.has("oauth") {
            reader.reject(&section, "oauth", "cannot be combined with `file`, `env` or `connected`");
        }
        let key = reader.text(&mut section, "key").unwrap_or_default();
        let placement = Placement::read(reader, &mut section);
        let secret = SecretSource::read(reader, &mut section, "").map(Source::Secret);
        let oauth = reader.section(&mut section, "oauth").and_then(|oauth| OAuthConfig::read(reader, oauth));
        reader.finish(section);
        Some(CredentialConfig { key, source: secret.or(oauth.map(Box::new).map(Source::OAuth))?, placement })
    }
}

impl OAuthConfig {
    /// The settings of one tenant's grant. `resolve` maps a field's name and its configured source to the
    /// tenant's source.
    fn for_tenant(
        &self,
        tenant: &Tenant,
        resolve: impl Fn(&str, &SecretSource) -> SecretSource,
    ) -> Result<OAuthConfig, String> {
        let origin =
            self.token_url.origin.of(&tenant.name).map_err(|rule| format!("the tenant {rule}"))?.into();
        let target = self.token_url.target.as_str().replace(TENANT, &tenant.name);
        let target = target.parse().map_err(|_| "the tenant cannot be part of `token_url`")?;
        Ok(OAuthConfig {
            token_url: TokenUrl { origin, target },
            client_id: resolve("client_id", &self.client_id),
            client_secret: self.client_secret.as_ref().map(|secret| resolve("client_secret", secret)),
            refresh_token: self.refresh_token.as_ref().map(|token| resolve("refresh_token", token)),
            private_key: self.private_key.as_ref().map(|key| resolve("private_key", key)),
            subject: self.subject.as_ref().map(|subject| resolve("subject", subject)),
            tenant: tenant.name.clone(),
            removed_at: tenant.removed_at,
            ..self.clone()
        })
    }

    fn fields(&self) -> impl Iterator<Item = (&'static str, &SecretSource)> {
        let optional = [
            ("client_secret", &self.client_secret),
            ("refresh_token", &self.refresh_token),
            ("private_key", &self.private_key),
            ("subject", &self.subject),
        ];
        optional
            .into_iter()
            .filter_map(|(name, source)| Some((name, source.as_ref()?)))
            .chain([("client_id", &self.client_id)])
    }

    fn grant_type(&self) -> GrantType<'_> {
        match (&self.refresh_token, &self.private_key) {
            (Some(refresh_token), _) => GrantType::RefreshToken(refresh_token),
            (None, Some(private_key)) => GrantType::JwtBearer { private_key },
            (None, None) => GrantType::ClientCredentials,
        }
    }

    /// Finds a secret that all tenants share although each needs its own, and returns its TOML key. With such
    /// a secret, all tenants would use one refresh token, or a caller could invent a tenant and have the
    /// secret sent to that tenant's host.
    fn wrongly_shared(&self) -> Option<&'static str> {
        match self.grant_type() {
            GrantType::RefreshToken(refresh_token) => {
                let has_grant_per_tenant = self.token_url.has_tenant_in_host()
                    || self.token_url.has_tenant_in_target()
                    || self.fields().any(|(_, source)| source.varies_by_tenant());
                (has_grant_per_tenant && is_shared(refresh_token)).then_some("refresh_token_file")
            }
            // The other grant types may share their secrets, as long as these go to one fixed host.
            _ if !self.token_url.has_tenant_in_host() => None,
            GrantType::JwtBearer { private_key } => {
                let is_subject_shared = self.subject.as_ref().is_none_or(is_shared);
                (is_shared(private_key) && is_subject_shared).then_some("subject_file")
            }
            GrantType::ClientCredentials => {
                self.client_secret.as_ref().is_none_or(is_shared).then_some("client_secret_file")
            }
        }
    }

    fn read<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>) -> Option<OAuthConfig> {
        if !section.has("token_url") {
            reader.reject(&section, "token_url", "is required");
        }
        let client_id_keys = ["client_id", "client_id_file", "client_id_env", "client_id_connected"];
        if !client_id_keys.iter().any(|key| section.has(key)) {
            reader.reject(&section, "client_id", "is required");
        }
        let token_url = reader.text(&mut section, "token_url");
        let client_id = SecretSource::read_or_text(reader, &mut section, "client_id");
        let subject = SecretSource::read_or_text(reader, &mut section, "subject");
        // Each prefix is followed by `file`, `env` or `connected`.
        let client_secret = SecretSource::read(reader, &mut section, "client_secret_");
        let refresh_token = SecretSource::read(reader, &mut section, "refresh_token_");
        let private_key = SecretSource::read(reader, &mut section, "private_key_");

        // The secrets must select exactly one grant type.
        match (&refresh_token, &private_key) {
            (Some(_), Some(_)) => {
                reader.reject(&section, "private_key_file", "cannot be combined with a refresh token")
            }
            (_, None) if subject.is_some() => reader.reject(&section, "subject", "needs `private_key_file`"),
            (None, None) if client_secret.is_none() => reader.reject(
                &section,
                "client_secret_file",
                "is required without a refresh token or a private key, or else `client_secret_env`",
            ),
            _ => {}
        }

        let uses_basic =
            reader.word(&mut section, "client_auth", &[("body", false), ("basic", true)]) == Some(true);
        let parameters = ["scope", "audience"].map(|key| Some((key, reader.text(&mut section, key)?)));
        let refresh_every = read_refresh_every(reader, &mut section).unwrap_or(REFRESH_EVERY);
        let is_reusable = reader.boolean(&mut section, "reusable_refresh_token") == Some(true);

        let config = token_url.zip(client_id).map(|(token_url, client_id)| OAuthConfig {
            token_url,
            client_id,
            client_secret,
            uses_basic,
            refresh_token,
            private_key,
            subject,
            parameters: parameters.into_iter().flatten().collect(),
            refresh_every,
            is_reusable,
            tenant: String::new(),
            removed_at: 0,
        });
        if let Some(key) = config.as_ref().and_then(OAuthConfig::wrongly_shared) {
            reader.reject(
                &section,
                key,
                format_args!("must have {TENANT}, because each tenant has its own grant"),
            );
        }
        reader.finish(section);
        config
    }
}

/// Whether any tenant can use this source without supplying a secret. That includes literal text that
/// contains `{tenant}`.
fn is_shared(source: &SecretSource) -> bool {
    !source.needs_secret_per_tenant()
}

fn read_refresh_every<'i>(reader: &mut Reader<'i>, section: &mut Section<'_, 'i>) -> Option<Duration> {
    let text = reader.text::<String>(section, "refresh_every")?;
    match duration::parse(&text) {
        Ok(period) if REFRESH_EVERY_RANGE.contains(&period) => Some(period),
        _ => {
            reader.reject(section, "refresh_every", "must be 1s to 365d");
            None
        }
    }
}

impl FromStr for TokenUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<TokenUrl, String> {
        let text = text.trim();
        // The path begins at the third slash, after the two slashes of `https://`.
        let path_at = text.match_indices('/').nth(2).map_or(text.len(), |(index, _)| index);
        let (origin, target) = text.split_at(path_at);
        let target = if target.is_empty() { None } else { target.parse::<PathAndQuery>().ok() };
        let problem = "must be a URL such as https://login.example.com/oauth/token";
        Ok(TokenUrl { origin: origin.parse().map_err(|_| problem)?, target: target.ok_or(problem)? })
    }
}
