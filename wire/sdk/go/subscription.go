// This file follows a log, and resumes at the same positions after a failover.

package pyralog

import (
	"context"
	"iter"
	"slices"
	"time"
)

// Start is the place in a log at which a subscription begins.
type Start struct {
	from  any
	logID string
}

// Earliest starts at the oldest record.
func Earliest() Start { return Start{from: "earliest"} }

// Latest starts after the newest record.
func Latest() Start { return Start{from: "latest"} }

// Since starts at the first record at or after a time.
func Since(t time.Time) Start {
	return Start{from: "time:" + t.UTC().Format("2006-01-02T15:04:05.999999Z")}
}

// Resume starts at [Subscription.Positions]. Unless logID is empty, it fails with [NotFound] if the log was replaced.
func Resume(logID string, positions []uint64) Start {
	return Start{from: convertAll[wireUint](positions), logID: logID}
}

// Subscription reads the records of a log, in order within each partition. It is not safe for concurrent use.
type Subscription struct {
	client    *Client
	log       string
	logID     string
	positions []uint64
	stream    *stream // Is nil between a failure and the next read.
	isClosed  bool
	unread    decoder
	next      *Location // The position after the unread records. Is nil once the positions include it.
}

// Subscribe follows a log. The start is fixed when it returns. The subscription outlives ctx, and must be closed.
func (c *Client) Subscribe(ctx context.Context, log string, start Start) (*Subscription, error) {
	s := &Subscription{client: c, log: log}
	if err := s.open(ctx, start); err != nil {
		return nil, err
	}
	return s, nil
}

// LogID distinguishes the log from an earlier or later one of the same name.
func (s *Subscription) LogID() string { return s.logID }

// Positions returns the next offset of each partition, after the records that were returned so far.
func (s *Subscription) Positions() []uint64 { return slices.Clone(s.positions) }

// Records yields records until the first error. A later loop continues after the last record that was yielded.
func (s *Subscription) Records(ctx context.Context) iter.Seq2[StoredRecord, error] {
	return func(yield func(StoredRecord, error) bool) {
		for {
			if err := s.fill(ctx); err != nil {
				yield(StoredRecord{}, err)
				return
			}
			record := s.unread.record(s.next.Partition)
			if err := s.unread.err(); err != nil {
				s.Close() // Continuing would skip records.
				yield(StoredRecord{}, err)
				return
			}
			s.positions[record.Partition] = record.Offset + 1
			if !yield(record, nil) {
				return
			}
		}
	}
}

// Close stops the subscription. To interrupt a loop from another goroutine, cancel its context instead.
func (s *Subscription) Close() {
	s.isClosed = true
	if s.stream != nil {
		s.stream.cancel()
	}
}

func (s *Subscription) open(ctx context.Context, start Start) error {
	var result struct {
		LogID     string
		Positions []wireUint
	}
	params := withoutZeros(object{"log": s.log, "from": start.from, "logId": start.logID, "credit": credit})
	err := s.client.withConnection(ctx, func(connection *connection) (err error) {
		s.stream, err = connection.call(ctx, request{method: "log.subscribe", params: params, result: &result, isBinary: true})
		return err
	})
	if err == nil {
		s.logID, s.positions = result.LogID, convertAll[uint64](result.Positions)
	}
	return err
}

// fill waits until there is an unread record.
func (s *Subscription) fill(ctx context.Context) error {
	for {
		switch {
		case s.isClosed:
			return errorf(Failed, "the subscription is closed")
		case ctx.Err() != nil:
			return errorf(Unavailable, "%w", ctx.Err())
		case len(s.unread.rest) > 0:
			return nil
		case s.next != nil:
			s.positions[s.next.Partition], s.next = s.next.Offset, nil
		case s.stream == nil:
			if err := s.open(ctx, Resume(s.logID, s.positions)); err != nil {
				return err
			}
		default:
			if err := s.receive(ctx); err != nil {
				return err
			}
		}
	}
}

func (s *Subscription) receive(ctx context.Context) error {
	message, err := s.stream.next(ctx)
	if KindOf(err) == Unavailable && ctx.Err() == nil {
		s.stream = nil
		time.Sleep(backoffMin)
		return nil
	} else if err != nil {
		return err
	}
	s.unread = decoder{rest: message}
	s.next = new(s.unread.location())
	if err := s.unread.err(); err != nil {
		s.Close()
		return err
	}
	for len(s.positions) <= s.next.Partition {
		s.positions = append(s.positions, 0)
	}
	return nil
}
