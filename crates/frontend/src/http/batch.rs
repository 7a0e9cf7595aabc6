//! The per-key results of a multi-get or multi-delete: their memory accounting and their response.
//!
//! Each result reserves its own size and its share of the encoded response as it arrives, so encoding cannot be refused.
//! A request whose next result does not fit fails as a whole, which frees its memory for the others.

use bytes::Bytes;
use http::{StatusCode, header};

use super::caching::NO_STORE;
use super::json::{self, Value};
use super::keys::Name;
use crate::request::{Core, Marks, Operation, Outcome, Problem};
use crate::response_budget::Reservation;
use crate::route::RouteError;
use gcache_runtime::http::{Reply, with_type};
use gcache_runtime::task::spawn_blocking;

/// A larger response is encoded on a blocking thread, because that takes a millisecond or more.
const INLINE_ENCODING_MAX: usize = 1 << 20;

/// Upper bound of the JSON around the results.
const ENVELOPE_BYTES: usize = 48;

/// Upper bound of a result's JSON apart from its key, value, marks and problem.
const RESULT_BYTES: usize = 32;

/// Upper bound of the JSON of a result's marks.
const MARKS_BYTES: usize = 48;

struct Body {
    results: Vec<KeyResult>,
    failed: Option<usize>,
}

struct KeyResult {
    name: Name,
    /// Zero until the key has a result.
    status: u16,
    value: Option<Value>,
    detail: Option<&'static str>,
    stale: bool,
    problem: Option<Box<Problem>>,
}

impl KeyResult {
    fn pending(name: Name) -> Self {
        Self {
            name,
            status: 0,
            value: None,
            detail: None,
            stale: false,
            problem: None,
        }
    }

    /// The size of a pending result.
    fn base_size(&self) -> Size {
        let name = self.name.encoded_len();
        Size {
            in_memory: size_of::<Self>() + name,
            encoded: RESULT_BYTES + name,
        }
    }

    /// Fills in the result, and returns the size that this adds. A success without a value is an invalidation.
    fn complete(&mut self, result: Result<Option<Value>, Problem>, marks: Marks) -> Size {
        let (status, in_memory, encoded) = match result {
            Ok(None) => (StatusCode::NO_CONTENT, 0, 0),
            Ok(Some(value)) => {
                let value = self.value.insert(value);
                (StatusCode::OK, value.raw_len(), value.encoded_len())
            }
            Err(problem) => {
                let problem = self.problem.insert(Box::new(problem));
                let encoded = problem.encoded_len();
                (problem.status(), size_of::<Problem>() + encoded, encoded)
            }
        };
        (self.status, self.detail, self.stale) = (status.as_u16(), marks.detail, marks.is_stale);
        let encoded = encoded + MARKS_BYTES * usize::from(marks != Marks::default());
        Size { in_memory, encoded }
    }

    /// Appends the result as a JSON object. serde would escape each field name again for every key.
    fn write(&self, out: &mut Vec<u8>) {
        out.push(b'{');
        self.name.write_field(out);
        out.extend_from_slice(b",\"status\":");
        json::write(out, &self.status);
        if let Some(value) = &self.value {
            value.write_fields(out);
        }
        if let Some(detail) = self.detail {
            // The detail is a fixed `Cache-Status` token, which needs no escaping.
            out.extend_from_slice(b",\"detail\":\"");
            out.extend_from_slice(detail.as_bytes());
            out.push(b'"');
        }
        if self.stale {
            out.extend_from_slice(b",\"stale\":true");
        }
        if let Some(problem) = &self.problem {
            out.extend_from_slice(b",\"problem\":");
            json::write(out, problem);
        }
        out.push(b'}');
    }
}

/// Upper bounds of a size, in bytes: in memory, and in the encoded response.
#[derive(Clone, Copy)]
struct Size {
    in_memory: usize,
    encoded: usize,
}

/// The results of one request, in request order. Any error means that `frontend.max_unread` is reached, and the caller
/// must drop the batch.
pub(super) struct Batch<'a> {
    operation: Operation<'a>,
    results: Vec<KeyResult>,
    /// The number of pending keys.
    pending: usize,
    reservation: Reservation,
    encoded_bytes: usize,
    outcome: Outcome,
}

impl<'a> Batch<'a> {
    /// Starts a batch in which every key is pending.
    pub(super) fn new(operation: Operation<'a>, names: Vec<Name>) -> Result<Self, RouteError> {
        let results: Vec<_> = names.into_iter().map(KeyResult::pending).collect();
        let mut size = Size {
            in_memory: 0,
            encoded: ENVELOPE_BYTES,
        };
        for result_size in results.iter().map(KeyResult::base_size) {
            size.in_memory += result_size.in_memory;
            size.encoded += result_size.encoded;
        }
        let mut batch = Self {
            operation,
            pending: results.len(),
            results,
            reservation: operation.router.gate().reserve(),
            encoded_bytes: 0,
            outcome: Outcome::Ok,
        };
        batch.reserve(size)?;
        Ok(batch)
    }

    /// Fails the pending keys that are invalid, and returns the others, normalized, with their indexes. Results echo
    /// each key as the client sent it.
    pub(super) fn pending_keys(&mut self) -> Result<Vec<(usize, Bytes)>, RouteError> {
        let pending = self.results.iter().filter(|result| result.status == 0);
        let mut keys = Vec::with_capacity(pending.count());
        for index in 0..self.results.len() {
            if self.results[index].status != 0 {
                continue;
            }
            let key = self.results[index].name.key();
            match key.and_then(|key| Core::key(self.operation.group, key)) {
                Ok(key) => keys.push((index, key)),
                Err(problem) => self.fail(index, problem)?,
            }
        }
        Ok(keys)
    }

    /// Sets the result of the key at `index`. `outcome` is the metric outcome of that key alone.
    pub(super) fn set(
        &mut self,
        index: usize,
        result: Result<Option<Value>, Problem>,
        marks: Marks,
        outcome: Outcome,
    ) -> Result<(), RouteError> {
        self.pending -= 1;
        self.outcome = self.outcome.with_key(outcome);
        let size = self.results[index].complete(result, marks);
        self.reserve(size)
    }

    /// Sets a problem as the result of the key at `index`.
    pub(super) fn fail(&mut self, index: usize, problem: Problem) -> Result<(), RouteError> {
        let outcome = Outcome::from_status(problem.status());
        self.set(index, Err(problem), Marks::default(), outcome)
    }

    /// Returns the number of pending keys.
    pub(super) fn pending(&self) -> usize {
        self.pending
    }

    /// Reserves the `bytes` that the pending keys are expected to need, and returns whether they fit.
    pub(super) fn set_estimate(&mut self, bytes: u64) -> bool {
        self.reservation.set_estimate(bytes)
    }

    fn reserve(&mut self, size: Size) -> Result<(), RouteError> {
        self.encoded_bytes += size.encoded;
        let Operation { router, group, .. } = self.operation;
        let bytes = size.in_memory + size.encoded;
        router.gate().grow(group, &mut self.reservation, bytes)
    }

    /// Encodes the response, with the field `failed` if it is given. Every key must have its result.
    pub(super) async fn into_reply(self, failed: Option<usize>) -> (Reply, Outcome) {
        let (results, reservation, capacity) = (self.results, self.reservation, self.encoded_bytes);
        let encode = move || reservation.finish(encode(Body { results, failed }, capacity));
        let body = if capacity <= INLINE_ENCODING_MAX {
            encode()
        } else {
            let encoded = spawn_blocking(encode).await;
            encoded.expect("encoding does not panic")
        };
        let mut reply = with_type(StatusCode::OK, "application/json", body);
        reply.headers_mut().insert(header::CACHE_CONTROL, NO_STORE);
        (reply, self.outcome)
    }
}

fn encode(body: Body, capacity: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(capacity);
    bytes.extend_from_slice(b"{\"results\":[");
    // This frees the values, which must happen before their reservation shrinks.
    for (index, result) in body.results.into_iter().enumerate() {
        if index > 0 {
            bytes.push(b',');
        }
        result.write(&mut bytes);
    }
    bytes.push(b']');
    if let Some(failed) = body.failed {
        bytes.extend_from_slice(b",\"failed\":");
        json::write(&mut bytes, &failed);
    }
    bytes.extend_from_slice(b"}\n");
    bytes
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::http::query::Format;

    #[test]
    fn a_response_has_every_field_in_its_released_order() {
        let result = |name, outcome, marks| {
            let mut result = KeyResult::pending(name);
            result.complete(outcome, marks);
            result
        };
        let value = |bytes| Ok(Some(Value::new(Bytes::from_static(bytes), Format::Both)));
        let (plain, detail) = (Marks::default(), Some("standby"));
        let results = vec![
            result(
                Name::Plain(json!("a\"")),
                value(b"[\"x\"]"),
                Marks {
                    detail,
                    is_stale: true,
                },
            ),
            result(Name::Plain(json!(-7.0)), value(b"\xff\xfe"), plain),
            result(Name::Base64("AA==".into()), Ok(None), plain),
            result(Name::Plain(json!(1)), Err(Problem::no_topology()), plain),
        ];
        let problem = serde_json::to_string(&Problem::no_topology()).unwrap();
        let expected = [
            r#"{"results":[{"key":"a\"","status":200,"value":"[\"x\"]","value_json":["x"],"#,
            r#""detail":"standby","stale":true},{"key":-7.0,"status":200,"value_base64":"//4="},"#,
            r#"{"key_base64":"AA==","status":204},{"key":1,"status":503,"problem":"#,
            &problem,
            "}],\"failed\":1}\n",
        ];
        let encoded = encode(
            Body {
                results,
                failed: Some(1),
            },
            0,
        );
        assert_eq!(String::from_utf8(encoded).unwrap(), expected.concat());
    }

    #[test]
    fn a_response_is_no_larger_than_what_was_reserved_for_it() {
        let names = [
            Name::Plain(json!("")),
            Name::Plain(json!("\u{1}".repeat(100))),
            Name::Plain(json!(-9_007_199_254_740_991.0)),
            Name::Base64("\"".into()),
        ];
        let degraded = Marks {
            detail: Some("stale-if-error"),
            is_stale: true,
        };
        for name in names {
            let outcomes = || {
                [
                    Ok(None),
                    Ok(Some(Value::new(Bytes::from("\"a\""), Format::Both))),
                    Err(Problem::bad_body("\u{1}".repeat(100))),
                    Err(Problem::no_topology()),
                ]
            };
            for marks in [Marks::default(), degraded] {
                for outcome in outcomes() {
                    let mut result = KeyResult::pending(name.clone());
                    let upper_bound =
                        result.base_size().encoded + result.complete(outcome, marks).encoded;
                    let mut encoded = Vec::new();
                    result.write(&mut encoded);
                    let encoded = String::from_utf8(encoded).unwrap();
                    assert!(
                        encoded.len() < upper_bound,
                        "{encoded} and a comma exceed {upper_bound}"
                    );
                }
            }
        }
        let (results, failed) = (Vec::new(), Some(usize::MAX));
        assert!(encode(Body { results, failed }, 0).len() <= ENVELOPE_BYTES);
    }
}
