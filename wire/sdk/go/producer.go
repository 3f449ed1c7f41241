// This file batches records, and sends them in a producer session that makes retries safe.

package pyralog

import (
	"context"
	"encoding/json"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
)

const (
	// The encoded records of one request. The rest of the server's limit is for the other parameters.
	batchBytesMax = sendBytesMax - 4096
	// The server's limit for one request.
	batchRecordsMax = 65_536
)

// Producer appends records to one log, in order within each partition and without duplicates. It is safe for
// concurrent use, and combines concurrent calls into one request. It buffers only the records of calls that wait.
type Producer struct {
	client   *Client
	log      string
	session  wireUint
	target   logDescription // This field and the next belong to the one running drain.
	sequence wireUint

	mutex      sync.Mutex
	queue      []*batch
	isDraining bool
}

type logDescription struct {
	LogID      string
	Partitions int
}

// batch has consecutive records of one call that fit in one request.
type batch struct {
	records      []json.RawMessage
	bytes        int
	partitionMax int // The highest explicit partition.
	done         chan struct{}
	locations    []Location
	err          error
}

// CreateLog creates a log, or fails with [Exists]. Zero partitions selects the server's default.
func (c *Client) CreateLog(ctx context.Context, log string, partitions int) error {
	params := withoutZeros(object{"log": log, "partitions": partitions})
	return c.call(ctx, request{method: "log.create", params: params, lost: UnknownOutcome})
}

// Producer returns a producer for an existing log. Reuse it, because each producer is a session on the server.
func (c *Client) Producer(ctx context.Context, log string) (*Producer, error) {
	p := &Producer{client: c, log: log, session: wireUint(1 + rand.Uint64N(math.MaxInt64))}
	if err := c.call(ctx, request{method: "log.describe", params: object{"log": log}, result: &p.target}); err != nil {
		return nil, err
	}
	return p, nil
}

// Send returns the location of each record once a write quorum has stored it. A call with more than 4 MiB needs
// several requests: after an error, the locations are those of the first records, which are stored.
func (p *Producer) Send(ctx context.Context, records ...NewRecord) ([]Location, error) {
	var batches []*batch
	for _, record := range records {
		if err := record.check(); err != nil {
			return nil, err
		}
		encoded, _ := json.Marshal(record) // It has only bytes, strings and integers.
		bytes := len(encoded) + 1
		if bytes > batchBytesMax {
			return nil, errorf(Invalid, "a record exceeds 4 MiB in Base64")
		}
		if len(batches) == 0 || !batches[len(batches)-1].fits(1, bytes) {
			batches = append(batches, &batch{done: make(chan struct{})})
		}
		last := batches[len(batches)-1]
		last.add(bytes, encoded)
		if record.Partition != nil {
			last.partitionMax = max(last.partitionMax, *record.Partition)
		}
	}
	var locations []Location
	for _, b := range batches {
		if err := p.await(ctx, b); err != nil {
			return locations, err
		}
		locations = append(locations, b.locations...)
	}
	return locations, nil
}

func (b *batch) fits(records, bytes int) bool {
	return len(b.records)+records <= batchRecordsMax && b.bytes+bytes <= batchBytesMax
}

func (b *batch) add(bytes int, records ...json.RawMessage) {
	b.records, b.bytes = append(b.records, records...), b.bytes+bytes
}

func (p *Producer) await(ctx context.Context, b *batch) error {
	if ctx.Err() != nil {
		return errorf(Unavailable, "%w", ctx.Err())
	}
	p.mutex.Lock()
	p.queue = append(p.queue, b)
	if !p.isDraining {
		p.isDraining = true
		go p.drain()
	}
	p.mutex.Unlock()
	select {
	case <-b.done:
		return b.err
	case <-ctx.Done():
	}
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if index := slices.Index(p.queue, b); index >= 0 {
		p.queue = slices.Delete(p.queue, index, index+1)
		return errorf(Unavailable, "%w", ctx.Err())
	}
	return errorf(UnknownOutcome, "%w", ctx.Err())
}

func (p *Producer) drain() {
	for {
		var merged batch
		var parts []*batch
		p.mutex.Lock()
		for _, b := range p.queue {
			// The log may have gained this partition. If not, the server rejects the request, so the batch travels alone.
			isAlone := b.partitionMax >= p.target.Partitions
			if !merged.fits(len(b.records), b.bytes) || isAlone && len(parts) > 0 {
				break
			}
			merged.add(b.bytes, b.records...)
			parts = append(parts, b)
			if isAlone {
				break
			}
		}
		p.queue = slices.Delete(p.queue, 0, len(parts))
		p.isDraining = len(parts) > 0
		p.mutex.Unlock()
		if len(parts) == 0 {
			return
		}
		locations, err := p.request(merged.records)
		for _, b := range parts {
			if b.err = err; err == nil {
				b.locations, locations = locations[:len(b.records)], locations[len(b.records):]
			}
			close(b.done)
		}
	}
}

func (p *Producer) request(records []json.RawMessage) ([]Location, error) {
	var result struct {
		Locations  []Location
		Partitions int
	}
	r := request{method: "producer.send", result: &result, params: object{
		"log": p.log, "logId": p.target.LogID, "partitions": p.target.Partitions,
		"session": p.session, "sequence": p.sequence, "records": records,
	}}
	p.sequence++
	isInDoubt := false
	err := p.client.withConnection(context.Background(), func(connection *connection) error {
		_, err := connection.call(context.Background(), r)
		isInDoubt = isInDoubt || KindOf(err) == Unavailable
		return err
	})
	switch {
	case err != nil && isInDoubt:
		return nil, errorf(UnknownOutcome, "the records may have been stored: %w", err)
	case err != nil:
		return nil, err
	case len(result.Locations) != len(records):
		return nil, errorf(UnknownOutcome, "the response has %d locations for %d records", len(result.Locations), len(records))
	}
	p.target.Partitions = result.Partitions
	return result.Locations, nil
}
