//! Checks the flags of `tollgate proxy`, and turns them into its upstreams and settings.

use std::{env, fs, path::PathBuf};

use tollgate_definitions::{text, toml_reader::Fault};
use tollgate_proxy::{Settings, UpstreamConfig, read_upstreams};

use super::Flags;
use crate::{
    config::Pause,
    tls::{ClientCertificates, PortTls},
    traces::{TracesSettings, settings},
};

impl Flags {
    pub(super) fn all_upstreams(&self) -> Result<Vec<UpstreamConfig>, String> {
        let mut upstreams = self.upstreams.clone();
        if let Some(file) = &self.config {
            let lines = |faults: Vec<Fault>| {
                faults
                    .iter()
                    .map(|fault| format!("{}: {fault}", file.display()))
                    .collect::<Vec<_>>()
                    .join("\n")
            };
            let bytes = fs::read(file).map_err(|error| format!("--config {}: {error}", file.display()))?;
            let text = text::decode(bytes).map_err(|fault| lines(vec![fault]))?;
            upstreams.extend(read_upstreams(&text).map_err(lines)?);
        }
        upstreams.iter_mut().for_each(|upstream| upstream.allow_private |= self.allow_private);
        let needs_certificate =
            |tls: &PortTls| tls.client_certificates == ClientCertificates::Required && !tls.plaintext;
        let is_guarded = self.listen.ip().is_loopback()
            || self.require_tokens
            || self.tls.as_ref().is_some_and(needs_certificate);
        match upstreams.iter().find(|upstream| !is_guarded && !upstream.credentials.is_empty()) {
            Some(UpstreamConfig { resource, .. }) => Err(format!(
                "anyone who reaches {} could use the credentials of {resource}: add --require-tokens",
                self.listen
            )),
            None => Ok(upstreams),
        }
    }

    pub(super) fn settings(&self, port: u16) -> Result<Settings, String> {
        if self.max_wait > Pause::from_millis(3_600_000) {
            return Err("--max-wait: must be 1h or less".to_owned());
        }
        if !(Pause::from_millis(1)..=Pause::from_millis(86_400_000)).contains(&self.vendor_timeout) {
            return Err("--vendor-timeout: must be 1ms to 24h".to_owned());
        }
        if self.dispatch_tolerance > Pause::from_millis(60_000) {
            return Err("--dispatch-tolerance: must be 1m or less".to_owned());
        }
        let of_user = env::var_os("XDG_CACHE_HOME")
            .map(PathBuf::from)
            .or_else(|| Some(env::home_dir()?.join(".cache")));
        let cache_dir = of_user.unwrap_or_default().join(format!("tollgate/proxy-{port}"));
        Ok(Settings {
            max_wait: self.max_wait.0,
            vendor_timeout: self.vendor_timeout.0,
            dispatch_tolerance: self.dispatch_tolerance.0,
            require_tokens: self.require_tokens,
            public_url: self.public_url.clone(),
            is_encrypted: self.tls.is_some(),
            cache_dir: self.cache_dir.clone().unwrap_or(cache_dir),
            cache_size: self.cache_size.0,
        })
    }

    pub(super) fn traces(&self) -> Result<Option<TracesSettings>, String> {
        let Some(endpoint) = self.traces_endpoint.as_deref().filter(|text| !text.is_empty()) else {
            return Ok(None);
        };
        let headers = settings::headers(&env::var("TOLLGATE_TRACES_HEADERS").unwrap_or_default());
        Ok(Some(TracesSettings {
            endpoint: settings::endpoint(endpoint)
                .map_err(|problem| format!("--traces-endpoint: {problem}"))?,
            headers: headers.map_err(|problem| format!("TOLLGATE_TRACES_HEADERS: {problem}"))?,
            headers_file: self.traces_headers_file.clone(),
            authorities: self.traces_authorities.clone(),
        }))
    }
}
