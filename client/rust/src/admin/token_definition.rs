//! A builder for tokens, so that users need not write protobuf messages to create one.

use std::time::Duration;

use tollgate_proto::v1::{self, Permission};

use crate::duration::to_wire;

/// A token to create: what its bearer may do, and on which resources.
///
/// ```no_run
/// # use std::time::Duration;
/// # use tollgate_client::{Client, Error, Permission, TokenDefinition};
/// # async fn example(client: Client) -> Result<(), Error> {
/// let import = TokenDefinition::new("import", ["acme/**"], [Permission::Permits]).valid_for(Duration::from_secs(30 * 86_400));
/// let secret = client.tokens().create(import).await?;
/// # drop(secret);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq)]
#[must_use = "a definition does nothing until it is passed to `Tokens::create`"]
pub struct TokenDefinition(v1::Token);

impl TokenDefinition {
    /// Defines a token with these permissions on the resources whose names match one of the patterns. In a
    /// pattern, `*` matches one segment of a name, and a final `**` matches all remaining segments.
    pub fn new<R: Into<String>>(
        name: impl Into<String>,
        resources: impl IntoIterator<Item = R>,
        permissions: impl IntoIterator<Item = Permission>,
    ) -> TokenDefinition {
        TokenDefinition(v1::Token {
            name: name.into(),
            resources: resources.into_iter().map(Into::into).collect(),
            permissions: permissions.into_iter().map(i32::from).collect(),
            ..Default::default()
        })
    }

    /// Restricts the token to permit requests for these consumers. Default: any consumer.
    pub fn consumers<C: Into<String>>(mut self, consumers: impl IntoIterator<Item = C>) -> TokenDefinition {
        self.0.consumers.extend(consumers.into_iter().map(Into::into));
        self
    }

    /// Authenticates clients by a certificate for this DNS name, instead of a secret.
    pub fn certificate(mut self, name: impl Into<String>) -> TokenDefinition {
        self.0.certificate = name.into();
        self
    }

    /// Puts the token in a team: a named group of tokens that can use each other's permits, shared call
    /// results and request ids. Default: a team with the token's name.
    pub fn team(mut self, name: impl Into<String>) -> TokenDefinition {
        self.0.team = name.into();
        self
    }

    /// Sets the token's lifetime, counted from now. By default, it is valid until it is revoked.
    pub fn valid_for(mut self, duration: Duration) -> TokenDefinition {
        self.0.valid_for = Some(to_wire(duration));
        self
    }
}

impl From<TokenDefinition> for v1::Token {
    fn from(definition: TokenDefinition) -> v1::Token {
        definition.0
    }
}
