//! Downloads a model from Hugging Face.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use pyralog_text::exit::Failure;
use reqwest::{Client, Response, StatusCode, Url};
use serde::Deserialize;

use super::manifest::{create, file_failure};
use crate::limits::{HUB_LISTING_BYTES_MAX, HUB_SILENCE_SECONDS_MAX, MODEL_FILES_MAX};
use crate::output::Output;
use crate::progress::Progress;

const ENDPOINT: &str = "https://huggingface.co";

const WEIGHTS: &str = ".safetensors";

/// The other files that are downloaded. Weights in other formats are not, because they repeat the model and may contain code.
const ENDINGS: [&str; 7] = [".json", ".txt", ".md", ".model", ".jinja", ".tiktoken", "LICENSE"];

/// A revision of a repository.
#[derive(Deserialize)]
struct Listing {
    sha: String,
    siblings: Vec<Sibling>,
}

#[derive(Deserialize)]
struct Sibling {
    rfilename: String,
}

struct Hub {
    client: Client,
    endpoint: Url,
    token: Option<String>,
}

/// Writes the files of `OWNER/NAME[@REVISION]` to `folder`. Returns the address of the commit that they belong to.
pub(super) fn download(model: &str, folder: &Path, output: Output) -> Result<String, Failure> {
    let variable = |name| std::env::var(name).ok().filter(|it| !it.is_empty());
    let endpoint = Url::parse(variable("HF_ENDPOINT").as_deref().unwrap_or(ENDPOINT)).ok();
    let endpoint = endpoint.filter(|it| !it.cannot_be_a_base());
    let silence = Duration::from_secs(HUB_SILENCE_SECONDS_MAX);
    let client =
        Client::builder().connect_timeout(silence).read_timeout(silence).user_agent("pyralog");
    let hub = Hub {
        client: client.build().map_err(unavailable)?,
        endpoint: endpoint.ok_or_else(|| Failure::usage("HF_ENDPOINT is not a URL"))?,
        token: variable("HF_TOKEN"),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::failed(error.to_string()))?;
    runtime.block_on(hub.download(model, folder, output))
}

impl Hub {
    async fn download(
        &self,
        model: &str,
        folder: &Path,
        output: Output,
    ) -> Result<String, Failure> {
        let (repository, revision) = model.split_once('@').unwrap_or((model, "main"));
        let repository: Vec<_> = repository.split('/').collect();
        let Listing { sha, siblings } =
            self.listing(&[&["api", "models"], &repository[..], &["revision", revision]]).await?;
        let mut paths: Vec<_> = siblings.into_iter().map(|it| it.rfilename).collect();
        paths.retain(|path| {
            ENDINGS.iter().chain([&WEIGHTS]).any(|it| path.ends_with(it))
                && !path.split('/').any(|it| it.starts_with('.'))
        });
        if !paths.iter().any(|it| it.ends_with(WEIGHTS)) {
            return Err(Failure::failed(format!("{model} has no Safetensors file"))
                .hint("download the files that you trust, and import their folder"));
        } else if paths.len() > MODEL_FILES_MAX {
            return Err(Failure::failed(format!("{model} has more than {MODEL_FILES_MAX} files")));
        }
        let (mut progress, mut bytes) = (Progress::start(output, "downloading", None, false), 0);
        for (count, path) in (0..).zip(&paths) {
            let (mut file, parts) = (create(folder, path)?, path.split('/').collect::<Vec<_>>());
            let mut response = self.get(&[&repository, &["resolve", &sha], &parts]).await?;
            while let Some(chunk) = response.chunk().await.map_err(unavailable)? {
                file.write_all(&chunk).map_err(|error| file_failure(&folder.join(path), &error))?;
                bytes += chunk.len() as u64;
                progress.update_progress(bytes, count, bytes);
            }
        }
        progress.finish();
        Ok(format!("hf://{}@{sha}", repository.join("/")))
    }

    async fn listing(&self, path: &[&[&str]]) -> Result<Listing, Failure> {
        let (mut response, mut text) = (self.get(path).await?, Vec::new());
        while text.len() < HUB_LISTING_BYTES_MAX
            && let Some(chunk) = response.chunk().await.map_err(unavailable)?
        {
            text.extend(chunk);
        }
        serde_json::from_slice(&text).map_err(|error| {
            Failure::failed(format!("the hub's list of files is invalid: {error}"))
        })
    }

    async fn get(&self, path: &[&[&str]]) -> Result<Response, Failure> {
        let mut url = self.endpoint.clone();
        url.path_segments_mut().expect("it is a base").pop_if_empty().extend(path.concat());
        let mut request = self.client.get(url);
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        request.send().await.and_then(Response::error_for_status).map_err(unavailable)
    }
}

fn unavailable(error: reqwest::Error) -> Failure {
    let causes = std::iter::successors(std::error::Error::source(&error), |it| it.source());
    let cause = causes.last().map_or_default(|it| format!(": {it}"));
    let is_refused = matches!(
        error.status(),
        Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND)
    );
    // The address after a redirect can contain a signature.
    let failure = Failure::failed(format!("the download failed: {}{cause}", error.without_url()));
    if is_refused {
        return failure
            .hint("check the name and revision, and set HF_TOKEN for a private or gated model");
    }
    failure
}
