// This file encodes and decodes the binary messages that carry records.

package pyralog

import (
	"encoding/binary"
	"math"
	"slices"
	"sync"
)

// none is the length of an absent field, and the partition of a record that names none.
const none = math.MaxUint32

// spareBuffers saves most of a producer's garbage collection.
var spareBuffers = sync.Pool{New: func() any { return new([]byte) }}

// takeBuffer returns an empty buffer with room for length bytes.
func takeBuffer(length int) []byte {
	return slices.Grow((*spareBuffers.Get().(*[]byte))[:0], length)
}

// releaseBuffer takes a buffer to which nothing else refers.
func releaseBuffer(bytes []byte) { spareBuffers.Put(&bytes) }

func appendField(bytes, field []byte) []byte {
	if field == nil {
		return binary.LittleEndian.AppendUint32(bytes, none)
	}
	return append(binary.LittleEndian.AppendUint32(bytes, uint32(len(field))), field...)
}

func (r NewRecord) encodedLen() int {
	length := 16 + len(r.Key) + len(r.Value)
	for _, header := range r.Headers {
		length += 8 + len(header.Name) + len(header.Value)
	}
	return length
}

func (r NewRecord) appendTo(bytes []byte) []byte {
	partition := uint32(none)
	if r.Partition != nil {
		partition = uint32(*r.Partition)
	}
	bytes = appendField(appendField(binary.LittleEndian.AppendUint32(bytes, partition), r.Key), r.Value)
	bytes = binary.LittleEndian.AppendUint32(bytes, uint32(len(r.Headers)))
	for _, header := range r.Headers {
		bytes = append(binary.LittleEndian.AppendUint32(bytes, uint32(len(header.Name))), header.Name...)
		bytes = appendField(bytes, header.Value)
	}
	return bytes
}

// decoder takes values from the front of a message. Beyond the end, it returns zeros and sets isShort.
type decoder struct {
	rest    []byte
	isShort bool
}

func (d *decoder) take(length uint32) []byte {
	if uint64(length) > uint64(len(d.rest)) {
		d.rest, d.isShort = nil, true
		return make([]byte, 8)
	}
	taken := d.rest[:length:length]
	d.rest = d.rest[length:]
	return taken
}

func (d *decoder) uint32() uint32 { return binary.LittleEndian.Uint32(d.take(4)) }

func (d *decoder) uint64() uint64 { return binary.LittleEndian.Uint64(d.take(8)) }

func (d *decoder) field() []byte {
	if length := d.uint32(); length != none {
		return d.take(length)
	}
	return nil
}

func (d *decoder) location() Location { return Location{int(d.uint32()), d.uint64()} }

// record returns a record whose bytes are those of the message.
func (d *decoder) record(partition int) StoredRecord {
	r := StoredRecord{Location{partition, d.uint64()}, d.uint64(), int64(d.uint64()), d.field(), d.field(), []Header{}}
	for count := d.uint32(); count > 0 && !d.isShort; count-- {
		r.Headers = append(r.Headers, Header{string(d.field()), d.field()})
	}
	return r
}

func (d *decoder) err() error {
	if d.isShort {
		return errorf(Failed, "a binary message is incomplete")
	}
	return nil
}
