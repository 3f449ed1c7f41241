// This file runs the pyralog command, and reads the state of the cluster from its JSON output.

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

// commandTimeout limits one command. A rebalance or removal that takes longer continues after the next observation.
const commandTimeout = 5 * time.Minute

// commandsAtOnce limits the concurrent commands of a health check, which mostly wait for their login.
const commandsAtOnce = 8

// Partition is an entry of `pyralog partition list`.
type Partition struct {
	Partition int
	Leader    uint64
	Replicas  []Replica
}

// Replica has the end offset of a replica, and the offset up to which it has reached the log's durability.
type Replica struct{ Node, End, Reached uint64 }

type logEntry struct {
	Name        string
	Unavailable int `json:"unavailable_partitions"`
}

func command(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "pyralog", append([]string{"--json"}, args...)...)
}

// pyralog runs a command, and decodes its output into result unless that is nil.
func pyralog(ctx context.Context, result any, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	if err := decodeOutput(command(ctx, args...), result); err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return err
	}
	return nil
}

// decodeOutput runs a command from the function command, and turns its JSON error into a short message.
func decodeOutput(cmd *exec.Cmd, result any) error {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	output, err := cmd.Output()
	if err != nil {
		var failure struct{ Error struct{ Message string } }
		text := strings.TrimSpace(stderr.String())
		if json.Unmarshal(stderr.Bytes(), &failure) == nil && failure.Error.Message != "" {
			text = failure.Error.Message
		}
		return fmt.Errorf("pyralog %s %s: %w: %s", cmd.Args[2], cmd.Args[3], err, text)
	}
	if result == nil {
		return nil
	}
	return json.Unmarshal(output, result)
}

// describeCluster returns the storage nodes. This works without a quorum.
func describeCluster(ctx context.Context) (Cluster, error) {
	var status struct {
		Cluster uint64
		Groups  []struct{ Leader uint64 }
		Members []struct {
			Member
			Obelisk bool
		}
	}
	if err := pyralog(ctx, &status, "cluster", "status"); err != nil {
		return Cluster{}, err
	}
	cluster := Cluster{ID: status.Cluster}
	for _, member := range status.Members {
		if !member.Obelisk {
			cluster.Members = append(cluster.Members, member.Member)
		}
	}
	if len(status.Groups) == 0 || status.Groups[0].Leader == 0 {
		cluster.Unavailable = "the cluster has no quorum"
	}
	return cluster, nil
}

// observeCluster returns the members and the health of all partitions. A failed command counts as a problem.
func observeCluster(ctx context.Context) Cluster {
	cluster, err := describeCluster(ctx)
	if err != nil {
		return Cluster{Unavailable: err.Error()}
	}
	// Each command could wait for an unreachable node, and the cluster is unhealthy anyway.
	if cluster.problem() == "" {
		if err := cluster.inspectLogs(ctx); err != nil {
			cluster.Unhealthy = err.Error()
		}
	}
	return cluster
}

func (c *Cluster) inspectLogs(ctx context.Context) error {
	var logs []logEntry
	if err := pyralog(ctx, &logs, "log", "list", "--all"); err != nil {
		return err
	}
	var moving struct{ Moves []struct{} }
	var commands errgroup.Group
	commands.SetLimit(commandsAtOnce)
	commands.Go(func() error { return pyralog(ctx, &moving, "cluster", "moves") })
	replicas, problems := make([]int, len(logs)), make([]error, len(logs))
	for index, entry := range logs {
		commands.Go(func() error {
			replicas[index], problems[index] = inspectLog(ctx, c.Members, entry)
			return nil
		})
	}
	err := commands.Wait()
	c.Moves = len(moving.Moves)
	for index, entry := range logs {
		if replicas[index] > c.WidestReplicas && !shrinksWithCluster(entry.Name) {
			c.WidestLog, c.WidestReplicas = entry.Name, replicas[index]
		}
		if err == nil && problems[index] != nil {
			err = fmt.Errorf("log %s: %w", entry.Name, problems[index])
		}
	}
	return err
}

// inspectLog returns the number of replicas of a log, and an error unless all of its partitions are healthy.
func inspectLog(ctx context.Context, members []Member, entry logEntry) (replicas int, err error) {
	var first, second struct{ Partitions []Partition }
	if err := pyralog(ctx, &first, "partition", "list", "--", entry.Name); err != nil {
		return 0, err
	}
	for _, partition := range first.Partitions {
		replicas = max(replicas, len(partition.Replicas))
	}
	// A leader that does not respond is listed with offsets of zero, which would pass the check below.
	if entry.Unavailable > 0 {
		return replicas, errors.New("a partition is unavailable")
	}
	if checkPartitions(members, first.Partitions, first.Partitions) == nil {
		return replicas, nil
	}
	if err := pyralog(ctx, &second, "partition", "list", "--", entry.Name); err != nil {
		return replicas, err
	}
	return replicas, checkPartitions(members, first.Partitions, second.Partitions)
}

// checkPartitions requires a leader for each partition, and that each replica now has all records that existed before.
// Equal offsets in a single listing would be too strict, because followers always trail a leader that receives appends.
func checkPartitions(members []Member, before, now []Partition) error {
	if len(before) != len(now) {
		return fmt.Errorf("the number of partitions has changed from %d to %d", len(before), len(now))
	}
	for index, partition := range now {
		if partition.Leader == 0 {
			return fmt.Errorf("partition %d has no leader", partition.Partition)
		}
		var end uint64
		for _, replica := range before[index].Replicas {
			end = max(end, replica.End)
		}
		for _, replica := range partition.Replicas {
			at := slices.IndexFunc(members, func(m Member) bool { return m.Node == replica.Node })
			if at < 0 {
				return fmt.Errorf("partition %d is rebuilding the replica of a removed node", partition.Partition)
			}
			if replica.Reached < end {
				return fmt.Errorf("partition %d is behind on %s", partition.Partition, members[at].Name)
			}
		}
	}
	return nil
}

// shrinksWithCluster returns whether the server chooses a log's number of replicas from the size of the cluster.
func shrinksWithCluster(name string) bool {
	return slices.Contains([]string{"_audit", "_positions", "_pyralog.coordinators", "_schemas", "_views"}, name)
}
