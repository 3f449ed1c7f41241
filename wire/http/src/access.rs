//! Keeping web pages of other sites away from records. Accounts are the business of `guard`.
//!
//! A browser sends requests for every page that it shows, also to the machine that it runs on. Three checks keep pages of others
//! out, and programs such as `curl` pass them without any effort:
//!
//! | header | must be | or else |
//! |---|---|---|
//! | `Host` | an address, or a name that this server goes by | a page could give its own name the address of this server (DNS rebinding) |
//! | `Origin` | absent, or the same host and port | a page of another site could send records |
//! | `Sec-Fetch-Site` | absent, `same-origin` or `none` | the same for requests that carry no `Origin` |
//!
//! An append also needs a content type that a page may not send without asking first. Nothing here answers such questions, so a
//! browser takes the answer as no.

use std::net::{IpAddr, SocketAddr};

use axum::http::{HeaderMap, StatusCode, header};

use crate::refusal::Refusal;

/// What the listener of records is told.
#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// Address to listen on; port 0 takes any free one.
    pub address: SocketAddr,
    /// Names that clients use for this server, besides `localhost`.
    pub names: Vec<String>,
    /// Whether records may be read and written from other machines, where anybody can say to be anybody.
    pub insecure: bool,
}

impl HttpConfig {
    /// Whether records are served without accounts and TLS: to this machine always, to others only if that is wanted.
    #[must_use]
    pub fn serves_records(&self) -> bool {
        self.insecure || self.address.ip().is_loopback()
    }

    /// Refuses what comes from a web page of another site.
    ///
    /// # Errors
    /// The refusal says what to do.
    pub fn check(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let host = text(headers, header::HOST.as_str()).unwrap_or_default();
        if !self.goes_by(host) {
            let text = format!(
                "this server does not go by the name {host:?}: use its address, or set server.advertised to that name"
            );
            return Err(Refusal::new(StatusCode::FORBIDDEN, "UnknownHost", text));
        }
        check_origin(headers)
    }

    /// Whether the value of a `Host` header is an address or one of our names.
    fn goes_by(&self, host: &str) -> bool {
        let name = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
            _ => host,
        };
        let name = name.trim_start_matches('[').trim_end_matches([']', '.']);
        let mut names = self.names.iter().map(String::as_str).chain(["localhost"]);
        name.parse::<IpAddr>().is_ok() || names.any(|ours| ours.eq_ignore_ascii_case(name))
    }
}

/// Refuses what a web page of another site has asked for: a browser would add the password that it has kept.
pub(crate) fn check_origin(headers: &HeaderMap) -> Result<(), Refusal> {
    let host = text(headers, header::HOST.as_str()).unwrap_or_default();
    let is_ours = text(headers, header::ORIGIN.as_str()).is_none_or(|origin| {
        let site = origin.strip_prefix("http://").or(origin.strip_prefix("https://"));
        site.is_some_and(|site| site.eq_ignore_ascii_case(host))
    });
    if !is_ours || !matches!(text(headers, "sec-fetch-site"), None | Some("same-origin" | "none")) {
        let text = "a web page of another site asked for this: records are for programs and for pages of this server";
        return Err(Refusal::new(StatusCode::FORBIDDEN, "ForeignPage", text));
    }
    Ok(())
}

fn text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// Whether a body may hold records: newline-delimited JSON, under the names that are in use for it.
pub(crate) fn check_content(headers: &HeaderMap) -> Result<(), Refusal> {
    let kind = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let kind = kind.unwrap_or_default().split(';').next().unwrap_or_default().trim();
    let known =
        ["application/x-ndjson", "application/ndjson", "application/jsonl", "application/json"];
    if !known.iter().any(|known| known.eq_ignore_ascii_case(kind)) {
        let text = format!(
            "expected a JSON document on each line, and not {kind:?}: say so with the header Content-Type: application/x-ndjson"
        );
        return Err(Refusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedMediaType", text));
    }
    match headers.get(header::CONTENT_ENCODING) {
        Some(encoding) if encoding != "identity" => {
            let text = format!("the body is packed as {encoding:?}: send it as it is");
            Err(Refusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedEncoding", text))
        }
        _ => Ok(()),
    }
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
        // A name of the attacker that stands for 127.0.0.1 now: the browser takes it for the same site.
        for host in
            ["evil.example:7480", "127.0.0.1.evil.example", "localhost.evil.example", "", "a:b"]
        {
            assert_eq!(local(&[("host", host)]).as_deref(), Some("UnknownHost"), "{host}");
        }
        assert_eq!(local(&[]).as_deref(), Some("UnknownHost"));
        let host = ("host", "localhost:7480");
        // Another site, another port of this machine, a file or a frame without rights.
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

    #[test]
    fn a_body_is_json_and_says_so() {
        let checked = |kind: Option<&str>| {
            let kind = kind.map(|kind| (header::CONTENT_TYPE, kind.parse().unwrap()));
            check_content(&kind.into_iter().collect()).is_ok()
        };
        assert!(checked(Some("application/x-ndjson")));
        assert!(checked(Some("Application/JSON; charset=utf-8")));
        // What a page can send to any site without asking, and what curl says unless told otherwise.
        for kind in
            ["text/plain", "multipart/form-data; boundary=x", "application/x-www-form-urlencoded"]
        {
            assert!(!checked(Some(kind)), "{kind}");
        }
        assert!(!checked(None));
    }
}
