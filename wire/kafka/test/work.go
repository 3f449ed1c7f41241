package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// One transaction is aborted, the next one committed.
func onlyWhatIsCommittedIsRead(ctx context.Context, address string) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.AllowAutoTopicCreation(), kgo.TransactionalID("go"),
		kgo.DefaultProduceTopic("go-moved"), kgo.ConsumeTopics("go-moved"), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	if err != nil {
		return err
	}
	defer client.Close()
	for _, end := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit} {
		if err := errors.Join(client.BeginTransaction(), client.ProduceSync(ctx, kgo.StringRecord(fmt.Sprint(end))).FirstErr(),
			client.EndTransaction(ctx, end)); err != nil {
			return err
		}
	}
	fetches := client.PollFetches(ctx)
	if found := fetches.Records(); len(found) != 1 || string(found[0].Value) != fmt.Sprint(kgo.TryCommit) {
		return fmt.Errorf("%+v was read: %w", found, fetches.Err())
	}
	return nil
}

func administratorsMakeChangeAndDeleteTopics(ctx context.Context, address string) error {
	const topic = "go-made"
	admin, err := kadm.NewOptClient(kgo.SeedBrokers(address))
	if err != nil {
		return err
	}
	defer admin.Close()
	_, made := admin.CreateTopic(ctx, 2, 1, nil, topic)
	_, changed := admin.UpdatePartitions(ctx, 5, topic)
	topics, listed := admin.ListTopics(ctx, topic)
	_, deleted := admin.DeleteTopic(ctx, topic)
	if count := len(topics[topic].Partitions); count != 5 {
		listed = errors.Join(listed, fmt.Errorf("%s has %d partitions", topic, count))
	}
	return errors.Join(made, changed, listed, deleted)
}
