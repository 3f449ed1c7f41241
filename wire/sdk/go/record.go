// This file defines records.

package pyralog

import "unicode/utf8"

// The server's limits for one record. The server would reject the whole request, including other callers' records.
const (
	keyBytesMax    = 64 << 10
	headersMax     = 64
	headerBytesMax = 256 << 10
)

// NewRecord is a record to produce. A nil slice is absent, which differs from an empty one.
type NewRecord struct {
	Key       []byte   `json:"key"`   // Records with the same key go to the same partition.
	Value     []byte   `json:"value"` // Nil is a tombstone.
	Headers   []Header `json:"headers,omitempty"`
	Partition *int     `json:"partition,omitempty"` // Overrides the choice of the partition.
}

// Header is a named value of a record. Names can repeat.
type Header struct {
	Name  string `json:"name"`
	Value []byte `json:"value"`
}

// Location is the place of a record in its log.
type Location struct {
	Partition int    `json:"partition"`
	Offset    uint64 `json:"offset,string"`
}

// StoredRecord is a record that was read from a log. It keeps up to 1 MiB of its neighbours in memory, so copy the
// bytes of a record that you keep for long.
type StoredRecord struct {
	Location
	ID      uint64   `json:"id,string"`     // The unique id, or 0 if the log assigns no ids.
	TimeUs  int64    `json:"timeUs,string"` // Microseconds since 1970.
	Key     []byte   `json:"key"`
	Value   []byte   `json:"value"`
	Headers []Header `json:"headers"`
}

func (r NewRecord) check() error {
	headerBytes := 0
	for _, header := range r.Headers {
		if !utf8.ValidString(header.Name) {
			return errorf(Invalid, "a header name is not valid UTF-8")
		}
		headerBytes += len(header.Name) + len(header.Value)
	}
	switch {
	case len(r.Key) > keyBytesMax:
		return errorf(Invalid, "a key exceeds 64 KiB")
	case len(r.Headers) > headersMax || headerBytes > headerBytesMax:
		return errorf(Invalid, "a record has more than 64 headers, or they exceed 256 KiB")
	case r.Partition != nil && (*r.Partition < 0 || int64(*r.Partition) >= none):
		return errorf(Invalid, "a partition is negative or too large")
	case r.encodedLen() > batchBytesMax:
		return errorf(Invalid, "a record exceeds 4 MiB")
	}
	return nil
}
