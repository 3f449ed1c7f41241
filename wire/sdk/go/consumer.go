// This file reads a log as a member of a consumer group.

package pyralog

import (
	"context"
	"time"
)

// ConsumerConfig names a group and its log.
type ConsumerConfig struct {
	Group, Log string
	// FromLatest makes a group without committed offsets start after the newest record, instead of at the oldest.
	FromLatest bool
	// MaxRecords limits the records of one poll, unless it is zero.
	MaxRecords int
}

// Consumer is a member of a consumer group. It is not safe for concurrent use.
type Consumer struct {
	client     *Client
	config     ConsumerConfig
	connection *connection // Is nil while the consumer is not a member.
	memberID   string
	partitions []int
	isClosed   bool
}

// Consumer joins a consumer group. The consumer outlives ctx, and must be closed.
func (c *Client) Consumer(ctx context.Context, config ConsumerConfig) (*Consumer, error) {
	consumer := &Consumer{client: c, config: config}
	if err := consumer.join(ctx); err != nil {
		return nil, err
	}
	return consumer, nil
}

// Poll returns the next records of one partition, or none after wait, which is at most 30 seconds. It declares all
// earlier records processed. After [Fenced], uncommitted records are delivered again, and the next poll rejoins the group.
// The context does not interrupt a poll that was sent, because its records would be skipped.
func (c *Consumer) Poll(ctx context.Context, wait time.Duration) ([]StoredRecord, error) {
	if c.isClosed {
		return nil, errorf(Failed, "the consumer is closed")
	}
	if c.connection == nil {
		if err := c.join(ctx); err != nil {
			return nil, err
		}
	}
	var result struct{ Assignment []struct{ Partition int } }
	var block decoder
	params := withoutZeros(object{"waitMs": max(wait.Milliseconds(), 1), "maxRecords": c.config.MaxRecords})
	if err := c.call(ctx, request{method: "group.poll", params: params, result: &result, isBinary: true, attached: &block}); err != nil {
		return nil, err
	}
	c.partitions = nil
	for _, assigned := range result.Assignment {
		c.partitions = append(c.partitions, assigned.Partition)
	}
	records := []StoredRecord{}
	if len(block.rest) > 0 {
		for partition := block.location().Partition; len(block.rest) > 0; {
			records = append(records, block.record(partition))
		}
	}
	if err := block.err(); err != nil {
		return nil, err
	}
	return records, nil
}

// Partitions returns the partitions that were assigned at the latest poll.
func (c *Consumer) Partitions() []int { return c.partitions }

// Commit commits the offsets after all polled records. The context only stops its retries.
func (c *Consumer) Commit(ctx context.Context) error {
	return c.call(ctx, request{method: "group.commit", params: object{}})
}

// Seek moves to an offset of an assigned partition, to repeat records or to continue after [OutOfRange].
func (c *Consumer) Seek(ctx context.Context, to Location) error {
	return c.call(ctx, request{method: "group.seek", params: object{"partition": to.Partition, "offset": wireUint(to.Offset)}})
}

// Close leaves the group without a commit.
func (c *Consumer) Close() {
	_ = c.call(context.Background(), request{method: "group.leave", params: object{}}) // The member also ends with its connection.
	c.connection, c.isClosed = nil, true
}

func (c *Consumer) join(ctx context.Context) error {
	params := object{"group": c.config.Group, "log": c.config.Log}
	if c.config.FromLatest {
		params["from"] = "latest"
	}
	return c.client.withConnection(ctx, func(connection *connection) error {
		var result struct{ MemberID string }
		_, err := connection.call(ctx, request{method: "group.join", params: params, result: &result})
		if err == nil {
			c.connection, c.memberID = connection, result.MemberID
		}
		return err
	})
}

func (c *Consumer) call(ctx context.Context, r request) error {
	if c.connection == nil {
		return errorf(Fenced, "the consumer is not a member of its group")
	}
	if ctx.Err() != nil {
		return errorf(Unavailable, "%w", ctx.Err())
	}
	r.params["memberId"], r.lost = c.memberID, Fenced
	err := c.client.retry(ctx, Unavailable, func() error {
		_, err := c.connection.call(context.WithoutCancel(ctx), r)
		return err
	})
	if KindOf(err) == Fenced {
		// After a timeout the member still exists, and must not commit records that never arrived.
		c.connection.notify("group.leave", object{"memberId": c.memberID})
		c.connection, c.partitions = nil, nil
	}
	return err
}
