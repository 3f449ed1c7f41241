// This file tests each rule of the decision, and the health check of partitions.

package main

import (
	"fmt"
	"testing"
)

type change func(*Observation)

// healthy returns a reconciled cluster in which the pod with ordinal i runs the node 100 + i.
func healthy(size int) Observation {
	o := Observation{
		Spec:     Spec{Replicas: size},
		Workload: Workload{Name: "logs", Replicas: size, Pods: map[int]Pod{}, Volumes: map[int]Volume{}},
		Cluster:  Cluster{ID: 7, WidestLog: "events", WidestReplicas: 3},
	}
	for ordinal := range size {
		node := uint64(100 + ordinal)
		o.Workload.Pods[ordinal] = Pod{Running: true, Ready: true}
		o.Workload.Volumes[ordinal] = Volume{Cluster: 7, Node: node}
		o.Cluster.Members = append(o.Cluster.Members, Member{Node: node, Name: o.Workload.podName(ordinal), Health: "alive"})
		o.Balanced = append(o.Balanced, node)
	}
	return o
}

func spec(size int) change           { return func(o *Observation) { o.Spec.Replicas = size } }
func pod(at int, p Pod) change       { return func(o *Observation) { o.Workload.Pods[at] = p } }
func volume(at int, v Volume) change { return func(o *Observation) { o.Workload.Volumes[at] = v } }
func drained(at int) change          { return func(o *Observation) { o.Cluster.Members[at].State = "draining" } }
func dead(at int) change             { return func(o *Observation) { o.Cluster.Members[at].Health = "gone" } }
func named(name, health string) change {
	return func(o *Observation) {
		o.Cluster.Members = append(o.Cluster.Members, Member{Node: 200, Name: name, Health: health})
	}
}

func lagging(o *Observation)    { o.Cluster.Unhealthy = "partition 0 is behind" }
func noQuorum(o *Observation)   { o.Cluster.Unavailable = "no quorum" }
func noResponse(o *Observation) { o.Cluster = Cluster{Unavailable: "no response"} }
func moving(o *Observation)     { o.Cluster.Moves = 1 }
func wideLog(o *Observation)    { o.Cluster.WidestReplicas = 4 }
func unbalanced(o *Observation) { o.Balanced = o.Balanced[:3] }
func fullDisk(o *Observation)   { o.Cluster.Members[0].Problem = "the disk is full" }
func paused(o *Observation)     { o.Spec.Paused = true }
func pending(o *Observation)    { o.Workload.Pending = true }
func lastRemoved(o *Observation) {
	o.Cluster.Members = o.Cluster.Members[:3]
	o.Workload.Pods[3] = Pod{}
}
func shrunk(o *Observation)      { o.Workload.Replicas = 3 }
func lastPodGone(o *Observation) { delete(o.Workload.Pods, 3) }

func newImage(o *Observation) {
	for ordinal := range o.Workload.Pods {
		o.Workload.Pods[ordinal] = Pod{Running: true, Ready: true, Outdated: true}
	}
}

var (
	updated   = Pod{Running: true, Ready: true}
	starting  = Pod{Running: true}
	crashed   = Pod{Outdated: true}
	wait      = Step{Action: Waiting}
	converged = Step{Action: Reconciled}
)

func on(action Action, ordinal int) Step {
	return Step{Action: action, Ordinal: ordinal, Node: uint64(100 + ordinal)}
}

func scale(size int) Step { return Step{Action: Scale, Replicas: size} }

// decisions lists changes to a healthy cluster of four nodes, and the step that must follow.
var decisions = map[string]struct {
	changes []change
	want    Step
}{
	"nothing to do":                  {nil, converged},
	"paused":                         {[]change{paused, spec(5)}, Step{Action: Paused}},
	"the revision is unknown":        {[]change{pending, newImage}, wait},
	"two clusters":                   {[]change{volume(1, Volume{Cluster: 8, Node: 9})}, Step{Action: ClusterMismatch}},
	"a member outside of Kubernetes": {[]change{named("logs-x", "alive")}, Step{Action: Rebalance}},

	"scale up":                      {[]change{spec(6)}, scale(6)},
	"scale up without a cluster":    {[]change{spec(6), noResponse}, scale(6)},
	"a member has lost its pod":     {[]change{spec(3), shrunk, lastPodGone, dead(3)}, scale(4)},
	"a new volume":                  {[]change{volume(3, Volume{})}, on(RecordVolume, 3)},
	"a new volume of a stopped pod": {[]change{volume(3, Volume{}), pod(3, starting)}, wait},
	"a claim without labels":        {[]change{func(o *Observation) { delete(o.Workload.Volumes, 3) }}, converged},
	"a new member":                  {[]change{unbalanced}, Step{Action: Rebalance}},
	"a new member and a lag":        {[]change{unbalanced, lagging}, wait},

	"scale down drains":                 {[]change{spec(3)}, on(DrainNode, 3)},
	"then removes the node":             {[]change{spec(3), drained(3)}, on(RemoveNode, 3)},
	"stays drained while replicas move": {[]change{spec(3), drained(3), lagging}, wait},
	"never removes an unreachable node": {[]change{spec(3), drained(3), dead(3)}, wait},
	"then removes the pod":              {[]change{spec(3), lastRemoved}, scale(3)},
	"keeps the pod without a quorum":    {[]change{spec(3), lastRemoved, noQuorum}, wait},
	"keeps the pod of a stopped member": {[]change{spec(3), pod(3, Pod{}), dead(3)}, wait},
	"keeps a ready pod":                 {[]change{spec(3), lastRemoved, pod(3, updated)}, wait},
	"keeps the volume of a pod":         {[]change{spec(3), lastRemoved, shrunk}, converged},
	"then deletes the volume":           {[]change{spec(3), lastRemoved, shrunk, lastPodGone}, on(DeleteVolume, 3)},
	"keeps the volume during a lag":     {[]change{spec(3), lastRemoved, shrunk, lastPodGone, lagging}, wait},
	"keeps the volume without a quorum": {[]change{spec(3), lastRemoved, shrunk, lastPodGone, noQuorum}, wait},
	"keeps an unknown volume":           {[]change{spec(3), lastRemoved, shrunk, lastPodGone, volume(3, Volume{})}, converged},
	"keeps another cluster's volume": {
		[]change{spec(3), lastRemoved, shrunk, lastPodGone, volume(3, Volume{Cluster: 8, Node: 103})}, converged,
	},
	"deletes a volume once": {
		[]change{spec(3), lastRemoved, shrunk, lastPodGone, volume(3, Volume{Cluster: 7, Node: 103, Terminating: true})}, converged,
	},
	"a cancelled scale-down":       {[]change{drained(3)}, on(UndrainNode, 3)},
	"below the replication factor": {[]change{spec(3), wideLog}, Step{Action: ScaleDownRefused}},
	"a refusal undrains":           {[]change{spec(3), wideLog, drained(3)}, on(UndrainNode, 3)},
	"a refusal allows upgrades":    {[]change{spec(3), wideLog, newImage, drained(3)}, on(EvictPod, 3)},

	"a stale volume before a scale-up": {[]change{lastRemoved, shrunk, lastPodGone}, on(DeleteVolume, 3)},
	"a pod on a stale volume":          {[]change{lastRemoved}, on(DeleteVolume, 3)},
	"a ready pod is not stale":         {[]change{lastRemoved, pod(3, updated)}, wait},
	"a replaced node":                  {[]change{dead(1), named("logs-1", "alive")}, on(RemoveNode, 1)},
	"the replacement is not up":        {[]change{dead(1), named("logs-1", "unknown")}, wait},
	"a recorded id is outdated":        {[]change{volume(1, Volume{Cluster: 7, Node: 9}), pod(1, starting)}, wait},

	"an upgrade drains":             {[]change{newImage}, on(DrainNode, 3)},
	"then evicts":                   {[]change{newImage, drained(3)}, on(EvictPod, 3)},
	"then waits for the pod":        {[]change{newImage, drained(3), pod(3, starting)}, wait},
	"then undrains":                 {[]change{newImage, drained(3), pod(3, updated)}, on(UndrainNode, 3)},
	"then continues":                {[]change{newImage, pod(3, updated)}, on(DrainNode, 2)},
	"waits for a partition":         {[]change{newImage, lagging}, wait},
	"waits for a node":              {[]change{newImage, dead(0)}, wait},
	"waits for a disk":              {[]change{newImage, fullDisk}, wait},
	"waits for a move":              {[]change{newImage, moving}, wait},
	"undrains while it waits":       {[]change{newImage, drained(3), lagging}, on(UndrainNode, 3)},
	"skips a leaving node":          {[]change{newImage, spec(3), drained(3)}, on(RemoveNode, 3)},
	"a rollback replaces a bad pod": {[]change{pod(3, crashed), dead(3)}, Step{Action: DeletePod, Ordinal: 3}},
	"a bad image does not spread":   {[]change{newImage, pod(3, Pod{}), pod(1, crashed)}, wait},
	"a failed installation is repaired": {
		[]change{noResponse, pod(0, crashed), pod(1, Pod{}), pod(2, Pod{}), pod(3, Pod{})}, Step{Action: DeletePod},
	},
	"a running pod is not deleted": {[]change{pod(3, Pod{Running: true, Outdated: true})}, wait},
}

func TestDecide(t *testing.T) {
	for name, test := range decisions {
		t.Run(name, func(t *testing.T) {
			observation := healthy(4)
			for _, apply := range test.changes {
				apply(&observation)
			}
			got := decide(observation)
			message := got.Message
			if got.Message = ""; got != test.want || message == "" {
				t.Errorf("got %+v (%s), want %+v", got, message, test.want)
			}
		})
	}
}

func TestCheckPartitions(t *testing.T) {
	listing := func(leader, follower, end, reached uint64) []Partition {
		return []Partition{{Leader: leader, Replicas: []Replica{{100, end, end}, {follower, end, reached}}}}
	}
	before := listing(100, 101, 50, 40)
	for _, test := range []struct {
		now  []Partition
		want string
	}{
		{listing(100, 101, 90, 50), "<nil>"},
		{listing(100, 101, 90, 49), "partition 0 is behind on logs-1"},
		{listing(0, 101, 50, 50), "partition 0 has no leader"},
		{listing(100, 999, 50, 50), "partition 0 is rebuilding the replica of a removed node"},
		{nil, "the number of partitions has changed from 1 to 0"},
	} {
		if got := fmt.Sprint(checkPartitions(healthy(3).Cluster.Members, before, test.now)); got != test.want {
			t.Errorf("got %q, want %q", got, test.want)
		}
	}
}
