// This file chooses the operator's next step. It does no I/O and keeps no state, so a restarted operator continues
// from whatever it observes.

package main

import (
	"fmt"
	"maps"
	"slices"
)

// defaultReplicas is the number of replicas of a new log, and therefore the size of the smallest cluster.
const defaultReplicas = 3

// Spec is the desired state in a PyralogCluster.
type Spec struct {
	Replicas int
	Paused   bool
}

// Observation is everything that a decision depends on.
type Observation struct {
	Spec Spec
	// Balanced has the ids of the members at the end of the last rebalance.
	Balanced []uint64
	Workload Workload
	Cluster  Cluster
}

// Workload is the StatefulSet with its pods and volume claims, which are keyed by ordinal.
type Workload struct {
	Name     string
	Version  string
	Replicas int
	// Pending means that the StatefulSet controller has not seen the latest change, so Pod.Outdated is unreliable.
	Pending bool
	Pods    map[int]Pod
	Volumes map[int]Volume
}

// Pod is the state of one node's pod.
type Pod struct {
	UID                                   string
	Running, Ready, Outdated, Terminating bool
}

// Volume is a volume claim, and the node whose data directory the operator has seen on it.
type Volume struct {
	UID           string
	Cluster, Node uint64
	Terminating   bool
}

// Cluster is the state that Pyralog reports.
type Cluster struct {
	ID uint64
	// Unavailable is empty if a node with a quorum has responded. Otherwise, Members may be outdated or empty.
	Unavailable string
	Members     []Member
	// Unhealthy describes a partition without a leader or with a replica that is behind, if there is one.
	Unhealthy string
	// WidestLog is the log with the most replicas, among those that do not shrink with the cluster.
	WidestLog      string
	WidestReplicas int
	Moves          int
}

// Member is a storage node.
type Member struct {
	Node                         uint64
	Name, Health, State, Problem string
}

func (m Member) alive() bool    { return m.Health == "alive" }
func (m Member) draining() bool { return m.State == "draining" }

// Action is the kind of a step. It is also the reason in conditions and events.
type Action string

// These actions change nothing.
const (
	Reconciled       Action = "Reconciled"
	Paused           Action = "Paused"
	Waiting          Action = "Waiting"
	ScaleDownRefused Action = "ScaleDownRefused"
	ClusterMismatch  Action = "ClusterMismatch"
)

// Each of these actions can be interrupted and repeated.
const (
	Scale        Action = "Scale"
	RecordVolume Action = "RecordVolume"
	DeleteVolume Action = "DeleteVolume"
	DeletePod    Action = "DeletePod"
	EvictPod     Action = "EvictPod"
	DrainNode    Action = "DrainNode"
	UndrainNode  Action = "UndrainNode"
	RemoveNode   Action = "RemoveNode"
	Rebalance    Action = "Rebalance"
)

// Step is a decision. Each action uses only some of the fields.
type Step struct {
	Action   Action
	Ordinal  int
	Node     uint64
	Replicas int
	Message  string
}

// decide returns the step of the first rule that applies.
func decide(o Observation) Step {
	switch {
	case o.Spec.Paused:
		return Step{Action: Paused, Message: "the operator is paused"}
	case o.Workload.Pending:
		return Step{Action: Waiting, Message: "the StatefulSet controller has not seen the latest change"}
	}
	// The rules before requireQuorum work without a quorum, because two of them may be needed to restore it.
	for _, rule := range []func() *Step{
		o.requireOneCluster, o.deleteStaleVolume, o.addPods, o.replaceStoppedPod,
		o.requireQuorum, o.recordVolume, o.removeReplacedNode, o.removeUnusedPod,
	} {
		if step := rule(); step != nil {
			return *step
		}
	}
	step := o.changeHealthyCluster()
	// The cluster does not store why a node is drained. It stays drained only while it is leaving or about to restart.
	for _, member := range o.Cluster.Members {
		ordinal, isOurs := o.Workload.ordinal(member.Name)
		isNeeded := ordinal < o.targetSize() && step.Node != member.Node
		if isOurs && isNeeded && member.draining() && member.alive() && o.Workload.Pods[ordinal].Ready {
			return o.stepOn(UndrainNode, ordinal, member.Node, "undraining %s")
		}
	}
	return step
}

// requireOneCluster stops all changes if the responding node and the volume of a pod belong to different clusters.
func (o Observation) requireOneCluster() *Step {
	for ordinal := range o.Workload.Replicas {
		if id := o.Workload.Volumes[ordinal].Cluster; id != 0 && o.Cluster.ID != 0 && id != o.Cluster.ID {
			const text = "two clusters exist: the volume of %s belongs to the cluster %d, but a node of the cluster %d responds"
			return &Step{Action: ClusterMismatch, Message: fmt.Sprintf(text, o.Workload.podName(ordinal), id, o.Cluster.ID)}
		}
	}
	return nil
}

// deleteStaleVolume deletes the data directory of a removed node, which can never start again. A volume qualifies only
// by the ids that the operator has recorded on it, and only while the remaining nodes have every record.
func (o Observation) deleteStaleVolume() *Step {
	if o.Cluster.problem() != "" {
		return nil
	}
	for _, ordinal := range slices.Sorted(maps.Keys(o.Workload.Volumes)) {
		volume := o.Workload.Volumes[ordinal]
		pod, hasPod := o.Workload.Pods[ordinal]
		isMember := slices.ContainsFunc(o.Cluster.Members, func(m Member) bool { return m.Node == volume.Node })
		isStale := volume.Cluster == o.Cluster.ID && !isMember && len(o.membersAt(ordinal)) == 0
		// A surplus pod must be gone first, or the StatefulSet would give it a new volume, and it would join again.
		isSurplus := ordinal >= o.targetSize() && (hasPod || ordinal < o.Workload.Replicas)
		isDeleted := volume.Terminating && (!hasPod || pod.Terminating)
		if isStale && !isSurplus && !isDeleted && !pod.Ready {
			return new(o.stepOn(DeleteVolume, ordinal, volume.Node, "deleting the volume of the removed node %s"))
		}
	}
	return nil
}

// addPods scales up, and also restores the pods of members if something else has scaled the StatefulSet down.
func (o Observation) addPods() *Step {
	wanted := o.Spec.Replicas
	for _, member := range o.Cluster.Members {
		if ordinal, isOurs := o.Workload.ordinal(member.Name); isOurs {
			wanted = max(wanted, ordinal+1)
		}
	}
	if wanted <= o.Workload.Replicas {
		return nil
	}
	return &Step{Action: Scale, Replicas: wanted, Message: fmt.Sprintf("scaling up to %d pods", wanted)}
}

// replaceStoppedPod updates a pod whose server is not running, which repairs a failed installation or upgrade. If the
// old revision runs somewhere and the new one is not ready, the new one may be faulty, so no further pod receives it.
func (o Observation) replaceStoppedPod() *Step {
	var step *Step
	var isOldRunning, isNewFailing bool
	for ordinal := range min(o.Workload.Replicas, o.targetSize()) {
		switch pod := o.Workload.Pods[ordinal]; {
		case pod.Terminating || !pod.Outdated:
			isNewFailing = isNewFailing || !pod.Ready
		case pod.Running:
			isOldRunning = true
		default:
			step = new(o.stepOn(DeletePod, ordinal, 0, "replacing %s, which is outdated and not running"))
		}
	}
	if isOldRunning && isNewFailing {
		return nil
	}
	return step
}

func (o Observation) requireQuorum() *Step {
	if o.Cluster.Unavailable == "" {
		return nil
	}
	return &Step{Action: Waiting, Message: o.Cluster.Unavailable}
}

// recordVolume skips a claim that was created by hand without the chart's labels, so that claim is never deleted.
func (o Observation) recordVolume() *Step {
	for ordinal := range o.Workload.Replicas {
		members := o.membersAt(ordinal)
		volume, hasVolume := o.Workload.Volumes[ordinal]
		isRunning := len(members) == 1 && members[0].alive() && o.Workload.Pods[ordinal].Ready
		if isRunning && hasVolume && volume.Node != members[0].Node {
			return new(o.stepOn(RecordVolume, ordinal, members[0].Node, "recording the node id on the volume of %s"))
		}
	}
	return nil
}

// removeReplacedNode removes a member whose pod now runs another member. That happens after a volume is lost, and
// after an interrupted join.
func (o Observation) removeReplacedNode() *Step {
	for ordinal := range o.Workload.Replicas {
		members := o.membersAt(ordinal)
		lost := slices.IndexFunc(members, func(m Member) bool { return !m.alive() })
		if lost >= 0 && slices.ContainsFunc(members, Member.alive) {
			return new(o.stepOn(RemoveNode, ordinal, members[lost].Node, "removing the node that %s has replaced"))
		}
	}
	return nil
}

// removeUnusedPod lowers the StatefulSet's size by one if its last pod is not a member. A ready pod is a member that
// the responding node has not learned of yet.
func (o Observation) removeUnusedPod() *Step {
	last := o.Workload.Replicas - 1
	if last < o.targetSize() || len(o.membersAt(last)) > 0 || o.Workload.Pods[last].Ready {
		return nil
	}
	return &Step{Action: Scale, Replicas: last, Message: fmt.Sprintf("scaling down to %d pods", last)}
}

// changeHealthyCluster scales down, upgrades and rebalances, in this order, while all nodes and partitions are healthy.
func (o Observation) changeHealthyCluster() Step {
	if problem := o.problem(); problem != "" {
		return Step{Action: Waiting, Message: problem}
	}
	for ordinal := o.Workload.Replicas - 1; ordinal >= 0; ordinal-- {
		member, isLeaving := o.membersAt(ordinal)[0], ordinal >= o.targetSize()
		switch {
		case isLeaving && member.draining():
			return o.stepOn(RemoveNode, ordinal, member.Node, "moving the replicas off %s, and removing it")
		case !isLeaving && !o.Workload.Pods[ordinal].Outdated:
			continue
		case !isLeaving && o.Cluster.Moves > 0:
			return Step{Action: Waiting, Message: "partitions are moving"}
		case !member.draining():
			return o.stepOn(DrainNode, ordinal, member.Node, "draining %s")
		default:
			return o.stepOn(EvictPod, ordinal, member.Node, "upgrading %s")
		}
	}
	if slices.ContainsFunc(o.Cluster.Members, func(m Member) bool { return !slices.Contains(o.Balanced, m.Node) }) {
		return Step{Action: Rebalance, Message: fmt.Sprintf("rebalancing %d nodes", len(o.Cluster.Members))}
	}
	if o.isRefused() {
		const text = "cannot scale down to %d nodes, because the log %s has %d replicas"
		message := fmt.Sprintf(text, o.Spec.Replicas, o.Cluster.WidestLog, o.Cluster.WidestReplicas)
		return Step{Action: ScaleDownRefused, Message: message}
	}
	return Step{Action: Reconciled, Message: fmt.Sprintf("%d nodes are healthy and up to date", o.Spec.Replicas)}
}

// problem returns an empty string if the cluster is healthy, and each pod is ready and runs exactly one member.
func (o Observation) problem() string {
	if problem := o.Cluster.problem(); problem != "" {
		return problem
	}
	for ordinal := range o.Workload.Replicas {
		if !o.Workload.Pods[ordinal].Ready {
			return fmt.Sprintf("pod %s is not ready", o.Workload.podName(ordinal))
		}
		if count := len(o.membersAt(ordinal)); count != 1 {
			return fmt.Sprintf("%d members have the name %s", count, o.Workload.podName(ordinal))
		}
	}
	return ""
}

func (c Cluster) problem() string {
	if c.Unavailable != "" {
		return c.Unavailable
	}
	for _, member := range c.Members {
		if !member.alive() {
			return fmt.Sprintf("node %s is unreachable", member.Name)
		}
		if member.Problem != "" {
			return fmt.Sprintf("node %s: %s", member.Name, member.Problem)
		}
	}
	return c.Unhealthy
}

func (o Observation) isRefused() bool { return o.Spec.Replicas < o.Cluster.WidestReplicas }

func (o Observation) targetSize() int {
	if o.isRefused() {
		return o.Workload.Replicas
	}
	return o.Spec.Replicas
}

func (o Observation) membersAt(ordinal int) []Member {
	name := o.Workload.podName(ordinal)
	return slices.DeleteFunc(slices.Clone(o.Cluster.Members), func(m Member) bool { return m.Name != name })
}

func (o Observation) stepOn(action Action, ordinal int, node uint64, format string) Step {
	return Step{Action: action, Ordinal: ordinal, Node: node, Message: fmt.Sprintf(format, o.Workload.podName(ordinal))}
}
