// This file has the operator's loop: observe, decide, report the step in conditions and events, and execute it.

package main

import (
	"context"
	"errors"
	"log"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	// idleInterval is the delay between health checks while nothing changes in Kubernetes. A check runs one command
	// for each log.
	idleInterval = 30 * time.Second
	// failureDelay is the time for which the status shows an error before the step is tried again.
	failureDelay = 3 * time.Second
	// eventInterval is the time for which a repeated event is suppressed. Kubernetes keeps events for an hour.
	eventInterval = 10 * time.Minute
	// StepFailed reports an error from the API server or from the pyralog command.
	StepFailed Action = "StepFailed"
)

// PyralogCluster is the custom resource.
type PyralogCluster struct {
	Metadata metav1.ObjectMeta
	Spec     Spec
	Status   Status
}

// Status is the status of a PyralogCluster.
type Status struct {
	ObservedGeneration int64              `json:"observedGeneration"`
	Members            int                `json:"members"`
	BalancedNodes      []uint64           `json:"balancedNodes,omitempty"`
	Conditions         []metav1.Condition `json:"conditions,omitempty"`
}

// reconciler holds only state that saves work. No decision depends on it.
type reconciler struct {
	api       API
	name      string
	resource  PyralogCluster
	seen      Observation
	idleUntil time.Time
	reported  map[Step]time.Time
}

func run(ctx context.Context, name string) error {
	api, err := connectAPI()
	if err != nil {
		return err
	}
	r := reconciler{api: api, name: name, reported: map[Step]time.Time{}}
	for {
		delay := pollInterval
		if hasActed, err := r.reconcile(ctx); err != nil && ctx.Err() == nil {
			r.idleUntil, delay = time.Time{}, failureDelay
			if err := r.report(ctx, Step{Action: StepFailed, Message: err.Error()}); err != nil {
				log.Print("cannot update the status: ", err)
			}
		} else if hasActed {
			delay = 0
		}
		if err := sleep(ctx, delay); err != nil {
			return err
		}
	}
}

func (r *reconciler) reconcile(ctx context.Context) (hasActed bool, err error) {
	var resource PyralogCluster
	if err := read(ctx, r.api.request(http.MethodGet, clusters, r.name), &resource); err != nil {
		return false, err
	}
	isSameSpec := resource.Metadata.Generation == r.resource.Metadata.Generation
	r.resource = resource
	// Reading the pods before the members ensures that a node that joined before its pod ended is seen as a member.
	workload, err := r.api.observeWorkload(ctx, r.name)
	if err != nil {
		return false, err
	}
	if isSameSpec && time.Now().Before(r.idleUntil) && reflect.DeepEqual(workload, r.seen.Workload) {
		return false, nil
	}
	r.seen = Observation{resource.Spec, resource.Status.BalancedNodes, workload, observeCluster(ctx)}
	r.idleUntil = time.Time{}
	// The health check can take long. Discard it if a pod has failed or the StatefulSet has changed in the meantime.
	if workload, err = r.api.observeWorkload(ctx, r.name); err != nil || !reflect.DeepEqual(workload, r.seen.Workload) {
		return false, err
	}
	step := decide(r.seen)
	if err := r.report(ctx, step); err != nil {
		return false, err
	}
	switch step.Action {
	case Reconciled, Paused, ScaleDownRefused, ClusterMismatch:
		r.idleUntil = time.Now().Add(idleInterval)
		return false, nil
	case Waiting:
		return false, nil
	}
	log.Printf("%s started: %s", step.Action, step.Message)
	if err := r.execute(ctx, step); err != nil {
		isLong := step.Action == Rebalance || step.Action == RemoveNode
		if isLong && errors.Is(err, context.DeadlineExceeded) {
			return true, nil
		}
		return true, err
	}
	log.Printf("%s finished: %s", step.Action, step.Message)
	return true, nil
}

// execute performs a step. Each write to the API has a precondition, so it affects only the object that was observed.
func (r *reconciler) execute(ctx context.Context, step Step) error {
	workload, node := r.seen.Workload, strconv.FormatUint(step.Node, 10)
	name, pod, volume := workload.podName(step.Ordinal), workload.Pods[step.Ordinal], workload.Volumes[step.Ordinal]
	switch step.Action {
	case Scale:
		patch := object{"metadata": object{"resourceVersion": workload.Version}, "spec": object{"replicas": step.Replicas}}
		return r.api.write(ctx, http.MethodPatch, statefulSets, r.name+"/scale", patch)
	case RecordVolume:
		ids := object{clusterAnnotation: strconv.FormatUint(r.seen.Cluster.ID, 10), nodeAnnotation: node}
		patch := object{"metadata": object{"uid": volume.UID, "annotations": ids}}
		return r.api.write(ctx, http.MethodPatch, claims, volumePrefix+name, patch)
	case DeleteVolume:
		// A claim exists for as long as a pod uses it, so this step is repeated if it ends between the two requests.
		err := r.api.write(ctx, http.MethodDelete, claims, volumePrefix+name, withUID(volume.UID))
		if err != nil || pod.UID == "" {
			return err
		}
		fallthrough
	case DeletePod:
		return r.api.write(ctx, http.MethodDelete, pods, name, withUID(pod.UID))
	case EvictPod:
		eviction := object{
			"apiVersion": "policy/v1", "kind": "Eviction", "metadata": object{"name": name}, "deleteOptions": withUID(pod.UID),
		}
		return r.api.write(ctx, http.MethodPost, pods, name+"/eviction", eviction)
	case DrainNode:
		return pyralog(ctx, nil, "cluster", "drain", node)
	case UndrainNode:
		return pyralog(ctx, nil, "cluster", "undrain", node)
	case RemoveNode:
		return pyralog(ctx, nil, "cluster", "remove", node)
	case Rebalance:
		return r.rebalance(ctx)
	}
	panic("no implementation of the action " + step.Action)
}

func withUID(uid string) object { return object{"preconditions": object{"uid": uid}} }

func (r *reconciler) rebalance(ctx context.Context) error {
	if err := pyralog(ctx, nil, "cluster", "rebalance"); err != nil {
		return err
	}
	var nodes []uint64
	for _, member := range r.seen.Cluster.Members {
		nodes = append(nodes, member.Node)
	}
	return r.api.write(ctx, http.MethodPatch, clusters, r.name+"/status", object{"status": object{"balancedNodes": nodes}})
}

// report publishes a step as an event and as conditions. Helm's --wait understands the conditions Ready and Stalled.
func (r *reconciler) report(ctx context.Context, step Step) error {
	r.recordEvent(ctx, step)
	status := r.resource.Status
	status.ObservedGeneration, status.Members = r.resource.Metadata.Generation, len(r.seen.Cluster.Members)
	status.Conditions = slices.Clone(status.Conditions)
	set := func(kind string, isTrue bool) {
		condition := metav1.Condition{
			Type: kind, Status: metav1.ConditionFalse, ObservedGeneration: status.ObservedGeneration,
			Reason: string(step.Action), Message: step.Message,
		}
		if isTrue {
			condition.Status = metav1.ConditionTrue
		}
		meta.SetStatusCondition(&status.Conditions, condition)
	}
	set("Ready", step.Action == Reconciled)
	set("Stalled", step.Action == ScaleDownRefused || step.Action == ClusterMismatch)
	if reflect.DeepEqual(status, r.resource.Status) {
		return nil
	}
	// The version makes the update fail, and cancels the step, if the spec has changed since it was read.
	patch := object{"metadata": object{"resourceVersion": r.resource.Metadata.ResourceVersion}, "status": status}
	if step.Action == StepFailed {
		delete(patch, "metadata")
	}
	r.resource.Status = status
	return r.api.write(ctx, http.MethodPatch, clusters, r.name+"/status", patch)
}

func (r *reconciler) recordEvent(ctx context.Context, step Step) {
	maps.DeleteFunc(r.reported, func(_ Step, at time.Time) bool { return time.Since(at) > eventInterval })
	previous := meta.FindStatusCondition(r.resource.Status.Conditions, "Ready")
	if _, isRecent := r.reported[step]; isRecent || previous != nil && previous.Message == step.Message {
		return
	}
	now, kind := metav1.Now(), "Normal"
	r.reported[step] = now.Time
	if step.Action == StepFailed || step.Action == ScaleDownRefused || step.Action == ClusterMismatch {
		kind = "Warning"
	}
	log.Printf("%s: %s", step.Action, step.Message)
	err := r.api.write(ctx, http.MethodPost, events, "", object{
		"metadata": object{"generateName": r.name + "-"},
		"involvedObject": object{
			"apiVersion": "pyralog.io/v1alpha1", "kind": "PyralogCluster",
			"namespace": r.api.namespace, "name": r.name, "uid": r.resource.Metadata.UID,
		},
		"type": kind, "reason": step.Action, "message": step.Message, "source": object{"component": "pyralog-operator"},
		"firstTimestamp": now, "lastTimestamp": now, "count": 1,
	})
	if err != nil {
		log.Print("cannot record an event: ", err)
	}
}
