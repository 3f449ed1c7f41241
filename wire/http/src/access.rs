//! Prevents web pages of other sites from accessing records. Authentication is handled in `guard`.
//!
//! Any web page can make a browser send requests, even to the host that the browser runs on. Three checks block such
//! requests from pages of other sites. Programs such as `curl` pass the checks by default:
//!
//! | header | must be | attack that the check prevents |
//! |---|---|---|
//! | `Host` | an IP address, or one of this server's names | a page points its own domain name at this server (DNS rebinding) |
//! | `Origin` | absent, or the same host and port | a page of another site sends records |
//! | `Sec-Fetch-Site` | absent, `same-origin` or `none` | a page of another site sends a request without `Origin` |
//!
//! Browsers send `Origin` with every `POST`. Very old browsers omit it from forms, which can send plain text without a
//! CORS preflight request. Such content types are therefore rejected if a request without `Origin` comes from a browser.
//! Other content types require a preflight request, which this server never approves.

use std::net::{IpAddr, SocketAddr};

use axum::http::{HeaderMap, StatusCode, header};

use crate::api_error::ApiError;

/// The settings of the HTTP listener for records.
#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// The address to listen on. Port 0 selects any free port.
    pub address: SocketAddr,
    /// The host names that clients use for this server, in addition to `localhost`.
    pub names: Vec<String>,
    /// Whether other hosts may read and write records without authentication.
    pub insecure: bool,
}

impl HttpConfig {
    /// Returns whether records may be served without accounts and TLS. This is always allowed on a loopback address. On
    /// other addresses it requires `insecure`.
    #[must_use]
    pub fn serves_records(&self) -> bool {
        self.insecure || self.address.ip().is_loopback()
    }

    /// Rejects requests that come from a web page of another site.
    ///
    /// # Errors
    /// Fails if the `Host` header is unknown or the request is cross-site. The error explains the remedy.
    pub fn check(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        self.check_host(headers)?;
        check_origin(headers)
    }

    /// Rejects a request whose `Host` header does not name this server.
    pub(crate) fn check_host(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        let host = text(headers, header::HOST.as_str()).unwrap_or_default();
        if !self.is_known_host(host) {
            let text = format!(
                "unknown host name {host:?}: use the server's IP address, or set server.advertised to that name"
            );
            return Err(ApiError::new(StatusCode::FORBIDDEN, "UnknownHost", text));
        }
        Ok(())
    }

    /// Returns whether the value of a `Host` header is an IP address or one of the server's names.
    fn is_known_host(&self, host: &str) -> bool {
        let name = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
            _ => host,
        };
        let name = name.trim_start_matches('[').trim_end_matches([']', '.']);
        let mut names = self.names.iter().map(String::as_str).chain(["localhost"]);
        name.parse::<IpAddr>().is_ok() || names.any(|ours| ours.eq_ignore_ascii_case(name))
    }
}

/// Rejects cross-site requests, because a browser would attach the user's saved password to them.
pub(crate) fn check_origin(headers: &HeaderMap) -> Result<(), ApiError> {
    let host = text(headers, header::HOST.as_str()).unwrap_or_default();
    let is_ours = text(headers, header::ORIGIN.as_str()).is_none_or(|origin| {
        let site = origin.strip_prefix("http://").or(origin.strip_prefix("https://"));
        site.is_some_and(|site| site.eq_ignore_ascii_case(host))
    });
    if !is_ours || !matches!(text(headers, "sec-fetch-site"), None | Some("same-origin" | "none")) {
        let text = "cross-site request rejected: only programs and this server's own pages may access records";
        return Err(ApiError::new(StatusCode::FORBIDDEN, "ForeignPage", text));
    }
    Ok(())
}

fn text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// Rejects a browser's request without `Origin`. Call this for content types that need no CORS preflight request.
pub(crate) fn check_simple_request(headers: &HeaderMap) -> Result<(), ApiError> {
    let agent = text(headers, header::USER_AGENT.as_str()).unwrap_or_default();
    let is_browser = agent.starts_with("Mozilla/") || headers.contains_key(header::REFERER);
    if is_browser && !headers.contains_key(header::ORIGIN) {
        let text = "possible cross-site request rejected: send JSON, or send plain text without a \
                    Referer header and without a browser's User-Agent";
        return Err(ApiError::new(StatusCode::FORBIDDEN, "ForeignPage", text));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(headers: &[(&'static str, &str)]) -> Option<String> {
        let (address, names) = ("127.0.0.1:7480".parse().unwrap(), vec!["logs.example".to_owned()]);
        let config = HttpConfig { address, names, insecure: false };
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.insert(*name, value.parse().unwrap());
        }
        config.check(&map).err().map(|refusal| refusal.code().to_owned())
    }

    #[test]
    fn programs_and_our_own_pages_get_in() {
        for host in [
            "127.0.0.1:7480",
            "[::1]:7480",
            "10.0.0.7",
            "localhost:7480",
            "LocalHost",
            "logs.example:7480",
            "logs.example.",
        ] {
            assert_eq!(local(&[("host", host)]), None, "{host}");
        }
        let (host, origin) = (("host", "localhost:7480"), ("origin", "http://localhost:7480"));
        assert_eq!(local(&[host, origin, ("sec-fetch-site", "same-origin")]), None);
        assert_eq!(local(&[host, ("sec-fetch-site", "none")]), None, "typed into the address bar");
    }

    #[test]
    fn pages_of_other_sites_stay_out() {
        // With DNS rebinding, an attacker's name resolves to 127.0.0.1, and the browser treats the request as
        // same-site.
        for host in
            ["evil.example:7480", "127.0.0.1.evil.example", "localhost.evil.example", "", "a:b"]
        {
            assert_eq!(local(&[("host", host)]).as_deref(), Some("UnknownHost"), "{host}");
        }
        assert_eq!(local(&[]).as_deref(), Some("UnknownHost"));
        let host = ("host", "localhost:7480");
        // These origins stand for another site, for other ports of this host, and for a local file or sandboxed frame.
        for origin in ["https://evil.example", "http://localhost:3000", "http://localhost", "null"]
        {
            assert_eq!(
                local(&[host, ("origin", origin)]).as_deref(),
                Some("ForeignPage"),
                "{origin}"
            );
        }
        for site in ["cross-site", "same-site"] {
            let found = local(&[host, ("sec-fetch-site", site)]);
            assert_eq!(
                found.as_deref(),
                Some("ForeignPage"),
                "an image or a script of a page, {site}"
            );
        }
    }
}
