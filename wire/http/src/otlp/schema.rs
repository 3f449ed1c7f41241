//! The fields of the OTLP messages, and the columns in which they are stored.
//!
//! The field numbers and JSON names are those of OTLP 1.x. Fields that are not listed are ignored, as the protocol
//! requires of a receiver.

use ColumnRule::{Always, IfPresent, Never, UnlessEmpty};
use FieldType::{
    Any, Attributes, Bool, Double, Enum, Fixed64, Id, Inline, List, Object, Severity, Signed, Text,
    Time, Unsigned, ZigZag,
};

/// A field of a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Field {
    /// The field number in Protobuf.
    pub(super) number: u64,
    /// The field name in JSON.
    pub(super) name: &'static str,
    pub(super) column: &'static str,
    pub(super) kind: FieldType,
    pub(super) rule: ColumnRule,
}

/// The type of a field, which determines how it is decoded and stored.
#[derive(Clone, Copy, Debug)]
pub(super) enum FieldType {
    Text,
    Bool,
    Unsigned,
    /// An unsigned integer that takes 8 bytes in a packed list.
    Fixed64,
    Signed,
    ZigZag,
    Double,
    /// Nanoseconds since the Unix epoch, stored in RFC 3339 format.
    Time,
    /// A trace id or span id, stored in hexadecimal.
    Id,
    /// An enumeration, stored by the name at its index.
    Enum(&'static [&'static str]),
    /// The severity enumeration, stored as a number so that it can be compared.
    Severity,
    /// An `AnyValue`, stored as the JSON value that it contains.
    Any,
    /// A list of `KeyValue` messages, stored as an object.
    Attributes,
    Object(&'static [Field]),
    /// A message whose columns are stored in the enclosing object.
    Inline(&'static [Field]),
    List(&'static FieldType),
}

/// The condition under which a field is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ColumnRule {
    /// The column exists in every record, so that queries can always name it. An empty value is stored as null.
    Always,
    /// Zero is a value that differs from an absent field.
    IfPresent,
    /// The column is omitted if it is zero or empty.
    UnlessEmpty,
    /// The field has no column of its own.
    Never,
}

/// The three levels of messages that enclose the items of a signal.
pub(super) struct Envelope {
    pub(super) request: [Field; 1],
    pub(super) resource_group: [Field; 3],
    pub(super) scope_group: [Field; 3],
}

/// One alternative for the data of a metric.
pub(super) struct MetricType {
    /// The number of the field in [`METRIC`].
    pub(super) number: u64,
    pub(super) name: &'static str,
    pub(super) data: &'static [Field],
    pub(super) point: &'static [Field],
}

// The numbers of the fields that the conversion reads directly.
pub(super) const RESOURCES: u64 = 1;
pub(super) const RESOURCE: u64 = 1;
pub(super) const RESOURCE_ATTRIBUTES: u64 = 1;
pub(super) const CHILDREN: u64 = 2;
pub(super) const DATA_POINTS: u64 = 1;
pub(super) const LOG_TIME: u64 = 1;
pub(super) const LOG_OBSERVED_TIME: u64 = 11;
pub(super) const SPAN_START: u64 = 7;
pub(super) const SPAN_END: u64 = 8;
pub(super) const PAIR_KEY: u64 = 1;
pub(super) const PAIR_VALUE: u64 = 2;
pub(super) const VALUES: u64 = 1;

pub(super) static LOGS: Envelope = envelope(["resourceLogs", "scopeLogs", "logRecords"]);
pub(super) static TRACES: Envelope = envelope(["resourceSpans", "scopeSpans", "spans"]);
pub(super) static METRICS: Envelope = envelope(["resourceMetrics", "scopeMetrics", "metrics"]);

pub(super) const RESOURCE_FIELDS: &[Field] = &[
    field(RESOURCE_ATTRIBUTES, "attributes", "resource", Attributes, Always),
    field(2, "droppedAttributesCount", "resource_dropped_attributes", Unsigned, UnlessEmpty),
    field(3, "entityRefs", "resource_entities", List(&Object(ENTITY)), UnlessEmpty),
];

const ENTITY: &[Field] = &[
    field(2, "type", "type", Text, Always),
    field(3, "idKeys", "id_keys", List(&Text), UnlessEmpty),
    field(4, "descriptionKeys", "description_keys", List(&Text), UnlessEmpty),
    field(1, "schemaUrl", "schema_url", Text, UnlessEmpty),
];

const SCOPE: &[Field] = &[
    field(1, "name", "scope", Text, Always),
    field(2, "version", "scope_version", Text, UnlessEmpty),
    field(3, "attributes", "scope_attributes", Attributes, UnlessEmpty),
    field(4, "droppedAttributesCount", "scope_dropped_attributes", Unsigned, UnlessEmpty),
];

pub(super) const KEY_VALUE: &[Field] = &[single(PAIR_KEY, "key"), single(PAIR_VALUE, "value")];

/// The alternatives of an `AnyValue`, in the order of their field numbers.
pub(super) const ANY_VALUE: &[Field] = &[
    single(1, "stringValue"),
    single(2, "boolValue"),
    single(3, "intValue"),
    single(4, "doubleValue"),
    single(5, "arrayValue"),
    single(6, "kvlistValue"),
    single(7, "bytesValue"),
];

/// The only field of an `ArrayValue` or a `KeyValueList`.
pub(super) const VALUE_LIST: &[Field] = &[repeated(VALUES, "values")];

pub(super) const LOG_RECORD: &[Field] = &[
    single(LOG_TIME, "timeUnixNano"),
    field(2, "severityNumber", "severity_number", Severity, Always),
    field(3, "severityText", "severity_text", Text, Always),
    field(5, "body", "body", Any, Always),
    attributes(6),
    field(9, "traceId", "trace_id", Id, Always),
    field(10, "spanId", "span_id", Id, Always),
    field(LOG_OBSERVED_TIME, "observedTimeUnixNano", "observed_time", Time, Always),
    field(12, "eventName", "event_name", Text, UnlessEmpty),
    flags(8),
    dropped_attributes(7),
];

const SPAN_KINDS: &[&str] =
    &["unspecified", "internal", "server", "client", "producer", "consumer"];

pub(super) const SPAN: &[Field] = &[
    field(5, "name", "name", Text, Always),
    field(6, "kind", "kind", Enum(SPAN_KINDS), Always),
    field(SPAN_START, "startTimeUnixNano", "start_time", Time, Always),
    field(SPAN_END, "endTimeUnixNano", "end_time", Time, Always),
    field(1, "traceId", "trace_id", Id, Always),
    field(2, "spanId", "span_id", Id, Always),
    field(4, "parentSpanId", "parent_span_id", Id, Always),
    field(15, "status", "", Inline(STATUS), Always),
    attributes(9),
    field(11, "events", "events", List(&Object(EVENT)), UnlessEmpty),
    field(13, "links", "links", List(&Object(LINK)), UnlessEmpty),
    field(3, "traceState", "trace_state", Text, UnlessEmpty),
    flags(16),
    dropped_attributes(10),
    field(12, "droppedEventsCount", "dropped_events", Unsigned, UnlessEmpty),
    field(14, "droppedLinksCount", "dropped_links", Unsigned, UnlessEmpty),
];

const STATUS: &[Field] = &[
    field(3, "code", "status", Enum(&["unset", "ok", "error"]), Always),
    field(2, "message", "status_message", Text, Always),
];

const EVENT: &[Field] =
    &[time(1), field(2, "name", "name", Text, Always), attributes(3), dropped_attributes(4)];

const LINK: &[Field] = &[
    field(1, "traceId", "trace_id", Id, Always),
    field(2, "spanId", "span_id", Id, Always),
    attributes(4),
    field(3, "traceState", "trace_state", Text, UnlessEmpty),
    flags(6),
    dropped_attributes(5),
];

pub(super) const METRIC: &[Field] = &[
    field(1, "name", "name", Text, Always),
    field(3, "unit", "unit", Text, Always),
    field(2, "description", "description", Text, UnlessEmpty),
    field(12, "metadata", "metadata", Attributes, UnlessEmpty),
    single(5, "gauge"),
    single(7, "sum"),
    single(9, "histogram"),
    single(10, "exponentialHistogram"),
    single(11, "summary"),
];

pub(super) static METRIC_TYPES: [MetricType; 5] = [
    MetricType { number: 5, name: "gauge", data: &[POINTS], point: NUMBER_POINT },
    MetricType { number: 7, name: "sum", data: SUM_DATA, point: NUMBER_POINT },
    MetricType { number: 9, name: "histogram", data: HISTOGRAM_DATA, point: HISTOGRAM_POINT },
    MetricType {
        number: 10,
        name: "exponential_histogram",
        data: HISTOGRAM_DATA,
        point: EXPONENTIAL_POINT,
    },
    MetricType { number: 11, name: "summary", data: &[POINTS], point: SUMMARY_POINT },
];

const POINTS: Field = repeated(DATA_POINTS, "dataPoints");
const TEMPORALITIES: FieldType = Enum(&["unspecified", "delta", "cumulative"]);
const TEMPORALITY: Field = field(2, "aggregationTemporality", "temporality", TEMPORALITIES, Always);
const SUM_DATA: &[Field] =
    &[POINTS, TEMPORALITY, field(3, "isMonotonic", "is_monotonic", Bool, Always)];
const HISTOGRAM_DATA: &[Field] = &[POINTS, TEMPORALITY];
const START_TIME: Field = field(2, "startTimeUnixNano", "start_time", Time, Always);
const COUNT: Field = field(4, "count", "count", Fixed64, Always);

// The column is not named `value`, because that is SQL's built-in column for the whole record.
const NUMBER_POINT: &[Field] = &[
    time(3),
    START_TIME,
    field(4, "asDouble", "metric_value", Double, IfPresent),
    field(6, "asInt", "metric_value", Signed, IfPresent),
    attributes(7),
    exemplars(5),
    flags(8),
];

const HISTOGRAM_POINT: &[Field] = &[
    time(3),
    START_TIME,
    COUNT,
    field(5, "sum", "sum", Double, IfPresent),
    field(11, "min", "min", Double, IfPresent),
    field(12, "max", "max", Double, IfPresent),
    field(6, "bucketCounts", "bucket_counts", List(&Fixed64), UnlessEmpty),
    field(7, "explicitBounds", "explicit_bounds", List(&Double), UnlessEmpty),
    attributes(9),
    exemplars(8),
    flags(10),
];

const EXPONENTIAL_POINT: &[Field] = &[
    time(3),
    START_TIME,
    COUNT,
    field(5, "sum", "sum", Double, IfPresent),
    field(12, "min", "min", Double, IfPresent),
    field(13, "max", "max", Double, IfPresent),
    field(6, "scale", "scale", ZigZag, Always),
    field(7, "zeroCount", "zero_count", Fixed64, Always),
    field(14, "zeroThreshold", "zero_threshold", Double, Always),
    field(8, "positive", "positive", Object(BUCKETS), Always),
    field(9, "negative", "negative", Object(BUCKETS), Always),
    attributes(1),
    exemplars(11),
    flags(10),
];

const BUCKETS: &[Field] = &[
    field(1, "offset", "offset", ZigZag, Always),
    field(2, "bucketCounts", "bucket_counts", List(&Unsigned), UnlessEmpty),
];

const SUMMARY_POINT: &[Field] = &[
    time(3),
    START_TIME,
    COUNT,
    field(5, "sum", "sum", Double, Always),
    field(6, "quantileValues", "quantiles", List(&Object(QUANTILE)), UnlessEmpty),
    attributes(7),
    flags(8),
];

const QUANTILE: &[Field] =
    &[field(1, "quantile", "quantile", Double, Always), field(2, "value", "value", Double, Always)];

const EXEMPLAR: &[Field] = &[
    time(2),
    field(3, "asDouble", "value", Double, IfPresent),
    field(6, "asInt", "value", Signed, IfPresent),
    field(5, "traceId", "trace_id", Id, Always),
    field(4, "spanId", "span_id", Id, Always),
    field(7, "filteredAttributes", "attributes", Attributes, UnlessEmpty),
];

const fn envelope([resources, scopes, items]: [&'static str; 3]) -> Envelope {
    Envelope {
        request: [repeated(RESOURCES, resources)],
        resource_group: [
            field(RESOURCE, "resource", "", Inline(RESOURCE_FIELDS), Always),
            repeated(CHILDREN, scopes),
            field(3, "schemaUrl", "resource_schema_url", Text, UnlessEmpty),
        ],
        scope_group: [
            field(1, "scope", "", Inline(SCOPE), Always),
            repeated(CHILDREN, items),
            field(3, "schemaUrl", "scope_schema_url", Text, UnlessEmpty),
        ],
    }
}

const fn field(
    number: u64,
    name: &'static str,
    column: &'static str,
    kind: FieldType,
    rule: ColumnRule,
) -> Field {
    Field { number, name, column, kind, rule }
}

/// Declares a singular field that the conversion reads directly.
const fn single(number: u64, name: &'static str) -> Field {
    field(number, name, "", Any, Never)
}

/// Declares a repeated message field that the conversion reads directly.
const fn repeated(number: u64, name: &'static str) -> Field {
    field(number, name, "", List(&Any), Never)
}

const fn time(number: u64) -> Field {
    field(number, "timeUnixNano", "time", Time, Always)
}

const fn attributes(number: u64) -> Field {
    field(number, "attributes", "attributes", Attributes, Always)
}

const fn dropped_attributes(number: u64) -> Field {
    field(number, "droppedAttributesCount", "dropped_attributes", Unsigned, UnlessEmpty)
}

const fn flags(number: u64) -> Field {
    field(number, "flags", "flags", Unsigned, UnlessEmpty)
}

const fn exemplars(number: u64) -> Field {
    field(number, "exemplars", "exemplars", List(&Object(EXEMPLAR)), UnlessEmpty)
}
