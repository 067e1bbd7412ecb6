//! Recognizes gRPC calls, and ends them at their deadline.

use std::convert::Infallible;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderMap, Request, Response, Version};
use tonic::Status;
use tonic::body::Body;
use tower::{Service, ServiceExt as _};

use crate::clock::Clock;

pub fn is_http1(version: Version) -> bool {
    version != Version::HTTP_2
}

/// Whether a request is a gRPC call. An error of gRPC has the HTTP status 200, which other clients take for a success.
///
/// The content type is not enough: an application may copy the headers of a gRPC call into a REST call. So the first
/// segment of the path must also have a capital letter. All gRPC services have one, and no REST path has.
/// gRPC-Web does not count, because its replies have another form.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    is_grpc_at(request.uri().path(), request)
}

/// As [`is_grpc`], if the request had this path.
pub fn is_grpc_at<B>(path: &str, request: &Request<B>) -> bool {
    let service = path.split('/').nth(1).unwrap_or_default();
    let content_type = request.headers().get(CONTENT_TYPE);
    let suffix = content_type.and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    !is_http1(request.version())
        && service.bytes().any(|byte| byte.is_ascii_uppercase())
        && suffix.is_some_and(|suffix| !suffix.starts_with(b"-web"))
}

/// The header `grpc-timeout`, which has a number and a unit. `None` if it is missing or invalid.
pub fn grpc_timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let count: u32 = count.parse().ok()?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit * count)
}

/// Cancels a gRPC call whose response has not begun at its deadline. A client that hangs would not do so itself.
pub(super) async fn call_with_deadline<S>(
    clock: &dyn Clock,
    service: S,
    request: Request<Body>,
) -> Result<Response<Body>, Infallible>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    let timeout = grpc_timeout(request.headers()).filter(|_| is_grpc(&request));
    let Some(timeout) = timeout else {
        return service.oneshot(request).await;
    };
    tokio::select! {
        biased;
        response = service.oneshot(request) => response,
        // Most clients report `DEADLINE_EXCEEDED` at their own timeout too; tonic reports `CANCELLED`.
        () = clock.sleep(timeout) => Ok(Status::deadline_exceeded("the deadline of the call has passed").into_http()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::paused;

    #[tokio::test(start_paused = true)]
    async fn only_a_grpc_call_ends_at_its_timeout() {
        for (path, version, content_type, timeout, is_too_late) in [
            ("/Locker/TryLock", Version::HTTP_2, "application/grpc", "999m", true),
            (
                "/Locker/TryLock",
                Version::HTTP_2,
                "application/grpc",
                "4294967295H",
                false,
            ),
            ("/Locker/TryLock", Version::HTTP_2, "application/grpc", "1", false),
            ("/Locker/TryLock", Version::HTTP_2, "application/json", "999m", false),
            ("/Locker/TryLock", Version::HTTP_11, "application/grpc", "999m", false),
            ("/v1/terraform/A", Version::HTTP_2, "application/grpc", "999m", false),
        ] {
            let slow = tower::service_fn(async |_| {
                paused::clock().sleep(Duration::from_secs(2)).await;
                Ok(Response::default())
            });
            let request = Request::post(path).version(version).header(CONTENT_TYPE, content_type);
            let request = request.header("grpc-timeout", timeout).body(Body::empty()).unwrap();
            let Ok(response) = call_with_deadline(&*paused::clock(), slow, request).await;
            let code = Status::from_header_map(response.headers()).map(|status| status.code());
            assert_eq!(
                code,
                is_too_late.then_some(tonic::Code::DeadlineExceeded),
                "{path} {content_type} {timeout}"
            );
        }
    }
}
