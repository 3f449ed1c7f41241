//! Removes credentials from the texts that reach errors, logs and status tables.

use http::Method;
use object_store::client::HttpRequest;
use url::form_urlencoded;

use crate::limits::SECRET_BYTES_MIN;

const HIDDEN: &str = "***";

/// The headers whose last word is a credential.
const SECRET_HEADERS: [&str; 5] = [
    "authorization",
    "x-amz-security-token",
    "x-amz-s3session-token",
    "x-amz-server-side-encryption-customer-key",
    "x-identity-header",
];

/// The parameters of queries and forms that are credentials.
const SECRET_PARAMETERS: [&str; 8] = [
    "assertion",
    "client_assertion",
    "client_secret",
    "refresh_token",
    "sig",
    "WebIdentityToken",
    "X-Amz-Security-Token",
    "X-Amz-Signature",
];

/// Returns a URL without its password and its query. It need not be valid, because an unescaped secret often makes it
/// invalid.
#[must_use]
pub fn without_credentials(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let has_password = |user: &str| user.split('/').next().is_some_and(|it| it.contains(':'));
    let (user, rest) = match rest.rsplit_once('@') {
        Some((user, rest)) if has_password(user) => (format!("{HIDDEN}@"), rest),
        _ => (String::new(), rest),
    };
    match rest.split_once('?') {
        Some((place, _)) => format!("{scheme}://{user}{place}?{HIDDEN}"),
        None => format!("{scheme}://{user}{rest}"),
    }
}

/// Returns the part of an error response that may be shown.
///
/// S3 and Azure repeat parts of the request in further elements, so only the code and the message remain. Any other server
/// can repeat only the credentials that the request had.
pub(crate) fn error_text(request: &HttpRequest, body: &str) -> String {
    let element = |name: &str| {
        let (_, rest) = body.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0)
    };
    let mut text = match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        (None, _) => body.to_owned(),
    };
    for secret in secrets(request).iter().filter(|it| it.len() >= SECRET_BYTES_MIN) {
        let escaped: String = form_urlencoded::byte_serialize(secret.as_bytes()).collect();
        text = text.replace(secret.as_str(), HIDDEN).replace(&escaped, HIDDEN);
    }
    text
}

fn secrets(request: &HttpRequest) -> Vec<String> {
    let headers = SECRET_HEADERS.into_iter().filter_map(|name| {
        Some(request.headers().get(name)?.to_str().ok()?.rsplit(' ').next()?.to_owned())
    });
    let query = request.uri().query().unwrap_or_default().as_bytes();
    let form = request.body().as_bytes().filter(|_| request.method() == Method::POST);
    let parameters = form_urlencoded::parse(query)
        .chain(form.into_iter().flat_map(|it| form_urlencoded::parse(it)))
        .filter(|(name, _)| SECRET_PARAMETERS.contains(&&**name));
    headers.chain(parameters.map(|(_, value)| value.into_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_loses_its_password_and_its_query_only() {
        for (url, shown) in [
            ("s3://key:a/b+c@bucket/x", "s3://***@bucket/x"),
            ("az://box/x?sv=1&sig=a", "az://box/x?***"),
            ("abfss://box@a.dfs.core.windows.net/x", "abfss://box@a.dfs.core.windows.net/x"),
            ("s3://bucket/9:30/a@b", "s3://bucket/9:30/a@b"),
            ("/a?b", "/a?b"),
        ] {
            assert_eq!(without_credentials(url), shown);
        }
    }
}
