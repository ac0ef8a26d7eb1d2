//! The HTTP libraries and SDKs that are known to keep `Authorization` from the host of a redirect.

/// How their `User-Agent` begins. Each was run against a redirect to another host on 6 January 2027, except
/// OkHttp and Guzzle, whose source was read.
///
/// `node-fetch` is left out, because jsforce has that agent, follows redirects itself, and forwards the
/// header.
const DROPPING_AGENTS: &str = "\
    axios/, curl/, Go-http-client/, got (, GuzzleHttp/, okhttp/, python-httpx/, python-requests/, \
    python-urllib3/, ai/, Airtable.js/, Anthropic/JS, Anthropic/Python, AsyncAnthropic/Python, \
    AsyncAzureOpenAI/Python, AsyncOpenAI/Python, AzureOpenAI/Python, google-genai-sdk/, \
    hubspot-api-client-python, notionhq-client/, octokit-core.js/, octokit-rest.js/, OpenAI/JS, \
    OpenAI/Python, Pipedrive-SDK-Javascript-, PyGithub/, Stripe/v1 NodeBindings/, \
    Stripe/v1 PythonBindings/, Zenpy/";

/// Whether the client with this `User-Agent` is known to drop `Authorization`. Any other is assumed to
/// forward it.
pub fn drops_authorization(agent: &str) -> bool {
    let is_fetch_of_node = matches!(agent, "node" | "undici");
    // Slack's SDK begins with Python's version too, but uses `urllib`.
    let second_product = agent.split(' ').nth(1).unwrap_or_default();
    let is_aiohttp = agent.starts_with("Python/") && second_product.starts_with("aiohttp/");
    is_fetch_of_node
        || is_aiohttp
        || DROPPING_AGENTS.split(',').any(|known| agent.starts_with(known.trim_start()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_agent_that_begins_with_a_known_client_drops_the_header() {
        for agent in ["curl/8.5.0", "node", "Python/3.11 aiohttp/3.14.5", "OpenAI/Python 3.76.1"] {
            assert!(drops_authorization(agent), "{agent}");
        }
        for agent in [
            "",
            "Mozilla/5.0",
            "Python-urllib/3.11",
            "Python/3.11.7 slackclient/3.53.0 Linux/6.1",
            "node-fetch/1.0",
            "curly/1.0",
            "invoice-sync/1.0 python-requests/2.32",
        ] {
            assert!(!drops_authorization(agent), "{agent}");
        }
    }
}
