// This file batches records, and sends them in a producer session that makes retries safe.

package pyralog

import (
	"context"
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

type batchSize struct{ count, bytes int }

// batch has consecutive records of one call that fit in one request.
type batch struct {
	batchSize
	encoded      []byte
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
	for _, record := range records {
		if err := record.check(); err != nil {
			return nil, err
		}
	}
	var locations []Location
	for len(records) > 0 {
		b := newBatch(records)
		records = records[b.count:]
		if err := p.await(ctx, b); err != nil {
			return locations, err
		}
		locations = append(locations, b.locations...)
	}
	return locations, nil
}

// newBatch encodes as many leading records as fit in one request.
func newBatch(records []NewRecord) *batch {
	b := &batch{done: make(chan struct{})}
	for b.count < len(records) && b.add(batchSize{1, records[b.count].encodedLen()}) {
	}
	b.encoded = takeBuffer(b.bytes)
	for _, record := range records[:b.count] {
		b.encoded = record.appendTo(b.encoded)
		if record.Partition != nil {
			b.partitionMax = max(b.partitionMax, *record.Partition)
		}
	}
	return b
}

// add counts more records, unless the request would be too large.
func (s *batchSize) add(more batchSize) bool {
	sum := batchSize{s.count + more.count, s.bytes + more.bytes}
	if sum.count > batchRecordsMax || sum.bytes > batchBytesMax {
		return false
	}
	*s = sum
	return true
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
		var merged batchSize
		var encoded [][]byte
		var parts []*batch
		p.mutex.Lock()
		for _, b := range p.queue {
			// The log may have gained this partition. If not, the server rejects the request, so the batch travels alone.
			isAlone := b.partitionMax >= p.target.Partitions
			if isAlone && len(parts) > 0 || !merged.add(b.batchSize) {
				break
			}
			parts, encoded = append(parts, b), append(encoded, b.encoded)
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
		locations, err := p.request(encoded, merged.count)
		for _, b := range parts {
			if b.err = err; err == nil {
				b.locations, locations = locations[:b.count], locations[b.count:]
			}
			releaseBuffer(b.encoded)
			close(b.done)
		}
	}
}

func (p *Producer) request(encoded [][]byte, count int) ([]Location, error) {
	var result struct{ Partitions int }
	var attached decoder
	r := request{method: "producer.send", result: &result, isBinary: true, attachment: encoded, attached: &attached, params: object{
		"log": p.log, "logId": p.target.LogID, "partitions": p.target.Partitions,
		"session": p.session, "sequence": p.sequence,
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
	}
	locations := make([]Location, count)
	for index := range locations {
		locations[index] = attached.location()
	}
	if err := attached.err(); err != nil {
		return nil, errorf(UnknownOutcome, "%w", err)
	}
	p.target.Partitions = result.Partitions
	return locations, nil
}
