// Has franz-go work with the server at an address.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"reflect"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, scenario := range []func(context.Context, string) error{
		recordsComeBackAsTheyWere, membersSharePartitions, serverSharesPartitions,
		onlyWhatIsCommittedIsRead, administratorsMakeChangeAndDeleteTopics, aQueueDeliversAgain,
	} {
		if err := scenario(ctx, os.Args[1]); err != nil {
			log.Fatal(err)
		}
	}
}

// Keys, headers, null values and times, with every codec.
func recordsComeBackAsTheyWere(ctx context.Context, address string) error {
	codecs := []kgo.CompressionCodec{
		kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression(),
	}
	for number, codec := range codecs {
		topic := fmt.Sprintf("go-codec-%d", number)
		client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.AllowAutoTopicCreation(),
			kgo.DefaultProduceTopic(topic), kgo.ConsumeTopics(topic), kgo.ProducerBatchCompression(codec),
			kgo.RecordPartitioner(kgo.ManualPartitioner())) // all go to partition 0
		if err != nil {
			return err
		}
		defer client.Close()
		written := make([]*kgo.Record, 200)
		for i := range written {
			written[i] = &kgo.Record{
				Key:     fmt.Appendf(nil, "k%d", i),
				Value:   fmt.Appendf(nil, "%0300d", i),
				Headers: []kgo.RecordHeader{{Key: "a", Value: []byte("1")}, {Key: "a"}},
			}
		}
		written[7].Key, written[7].Value = nil, nil
		if err := client.ProduceSync(ctx, written...).FirstErr(); err != nil {
			return fmt.Errorf("%s: %w", topic, err)
		}
		parts := func(record *kgo.Record) []any {
			return []any{record.Offset, record.Timestamp.UnixMilli(), record.Key, record.Value, record.Headers}
		}
		for next := 0; next < len(written); {
			fetches := client.PollFetches(ctx)
			if err := fetches.Err(); err != nil {
				return fmt.Errorf("%s: %w", topic, err)
			}
			for _, found := range fetches.Records() {
				if wanted := written[next]; !reflect.DeepEqual(parts(found), parts(wanted)) {
					return fmt.Errorf("%s: %+v came back as %+v", topic, wanted, found)
				}
				next++
			}
		}
	}
	return nil
}

// A share group gets a record until it is accepted.
func aQueueDeliversAgain(ctx context.Context, address string) error {
	const name = "go-queue"
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.AllowAutoTopicCreation(),
		kgo.DefaultProduceTopic(name), kgo.ConsumeTopics(name), kgo.ShareGroup(name), kgo.FetchMaxWait(100*time.Millisecond))
	if err != nil {
		return err
	}
	defer client.Close()
	for {
		// The group begins at the end, at some moment: it needs records behind that.
		if err := client.ProduceSync(ctx, kgo.StringRecord("job")).FirstErr(); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		soon, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		records := client.PollFetches(soon).Records()
		cancel()
		for _, record := range records {
			if record.DeliveryCount() == 3 {
				record.Ack(kgo.AckAccept)
				return client.FlushAcks(ctx)
			}
			record.Ack(kgo.AckRelease)
		}
	}
}

func membersSharePartitions(ctx context.Context, address string) error {
	return sharePartitions(ctx, address, "go-shared", kgo.HeartbeatInterval(200*time.Millisecond))
}

func serverSharesPartitions(ctx context.Context, address string) error {
	return sharePartitions(ctx, address, "go-served", kgo.ServerSideBalancer())
}

// Three members share six partitions. One leaves, and the others take over.
func sharePartitions(ctx context.Context, address, topic string, option kgo.Opt) error {
	const partitions = 6
	producer, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.AllowAutoTopicCreation(),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		return err
	}
	defer producer.Close()
	type read struct {
		member int
		*kgo.Record
	}
	reads := make(chan read, 1000)
	var members [3]*kgo.Client
	for i := range members {
		members[i], err = kgo.NewClient(kgo.SeedBrokers(address), kgo.AllowAutoTopicCreation(),
			kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic), option)
		if err != nil {
			return err
		}
		defer members[i].Close()
		go func() {
			for fetches := members[i].PollFetches(ctx); !fetches.IsClientClosed(); fetches = members[i].PollFetches(ctx) {
				fetches.EachRecord(func(record *kgo.Record) { reads <- read{i, record} })
			}
		}()
	}
	// Writes to all partitions until each member reads as many of them as wanted.
	until := func(wanted ...int) error {
		for round := time.Now(); ; round = time.Now() {
			written := make([]*kgo.Record, partitions)
			for i := range written {
				written[i] = &kgo.Record{Topic: topic, Partition: int32(i), Value: []byte(round.String())}
			}
			if err := producer.ProduceSync(ctx, written...).FirstErr(); err != nil {
				return err
			}
			shares := make([]int, len(members))
			for seen := map[int32]bool{}; len(seen) < partitions; {
				select {
				case read := <-reads:
					if string(read.Value) == round.String() && !seen[read.Partition] {
						seen[read.Partition] = true
						shares[read.member]++
					}
				case <-ctx.Done():
					return fmt.Errorf("%v read %v, not %v: %w", seen, shares, wanted, ctx.Err())
				}
			}
			if slices.Equal(shares, wanted) {
				return nil
			}
		}
	}
	if err := until(2, 2, 2); err != nil {
		return err
	}
	members[0].Close()
	return until(0, 3, 3)
}
