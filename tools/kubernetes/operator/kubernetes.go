// This file reads and changes objects through the Kubernetes API. It declares only the fields that the operator uses,
// because the generated clients would multiply the build time.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/rest"
)

const (
	namespaceFile = "/var/run/secrets/kubernetes.io/serviceaccount/namespace"
	// volumePrefix is the StatefulSet's prefix for the claims from the chart's template.
	volumePrefix      = "data-"
	clusterAnnotation = "pyralog.io/cluster-id"
	nodeAnnotation    = "pyralog.io/node-id"
	// apiTimeout is half of the API server's own limit for a request.
	apiTimeout = 30 * time.Second
)

// resource is a collection in the API.
type resource struct{ group, name string }

var (
	clusters     = resource{"apis/pyralog.io/v1alpha1", "pyralogclusters"}
	statefulSets = resource{"apis/apps/v1", "statefulsets"}
	pods         = resource{"api/v1", "pods"}
	claims       = resource{"api/v1", "persistentvolumeclaims"}
	events       = resource{"api/v1", "events"}
	secrets      = resource{"api/v1", "secrets"}
)

type object = map[string]any

// API is a client for the namespace of the pod in which this program runs.
type API struct {
	client    *rest.RESTClient
	namespace string
}

func connectAPI() (API, error) {
	config, err := rest.InClusterConfig()
	if err != nil {
		return API{}, err
	}
	namespace, err := os.ReadFile(namespaceFile)
	if err != nil {
		return API{}, err
	}
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, schema.GroupVersion{Version: "v1"})
	config.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	config.Timeout, config.QPS = apiTimeout, -1 // The operator sends one request at a time.
	client, err := rest.UnversionedRESTClientFor(config)
	return API{client, string(namespace)}, err
}

func (a API) request(method string, kind resource, path ...string) *rest.Request {
	// The caller retries after a new observation. A retried eviction could outlive the health check that allowed it.
	prefix := []string{kind.group, "namespaces", a.namespace, kind.name}
	return a.client.Verb(method).AbsPath(append(prefix, path...)...).MaxRetries(0)
}

func read(ctx context.Context, request *rest.Request, result any) error {
	response := request.Do(ctx)
	if err := response.Error(); err != nil {
		return err
	}
	body, _ := response.Raw() // This returns the error that was just checked.
	return json.Unmarshal(body, result)
}

// write sends a JSON body. A PATCH is a merge patch.
func (a API) write(ctx context.Context, method string, kind resource, path string, body object) error {
	encoded, err := json.Marshal(body)
	if err != nil {
		return err
	}
	contentType := "application/json"
	if method == http.MethodPatch {
		contentType = "application/merge-patch+json"
	}
	return a.request(method, kind, path).SetHeader("Content-Type", contentType).Body(encoded).Do(ctx).Error()
}

type podObject struct {
	Metadata metav1.ObjectMeta
	Status   struct {
		Conditions        []podCondition
		ContainerStatuses []struct{ State struct{ Running *struct{} } }
	}
}

type podCondition struct{ Type, Status string }

func (p podObject) summarize(revision string) Pod {
	pod := Pod{
		UID:         string(p.Metadata.UID),
		Outdated:    p.Metadata.Labels["controller-revision-hash"] != revision,
		Terminating: p.Metadata.DeletionTimestamp != nil,
	}
	pod.Ready = !pod.Terminating && slices.Contains(p.Status.Conditions, podCondition{"Ready", "True"})
	for _, container := range p.Status.ContainerStatuses {
		pod.Running = pod.Running || container.State.Running != nil
	}
	return pod
}

func (a API) observeWorkload(ctx context.Context, name string) (Workload, error) {
	var set struct {
		Metadata metav1.ObjectMeta
		Spec     struct {
			Replicas int
			Selector metav1.LabelSelector
		}
		Status struct {
			ObservedGeneration int64
			UpdateRevision     string
		}
	}
	if err := read(ctx, a.request(http.MethodGet, statefulSets, name), &set); err != nil {
		return Workload{}, err
	}
	var podList struct{ Items []podObject }
	var claimList struct {
		Items []struct{ Metadata metav1.ObjectMeta }
	}
	selector := metav1.FormatLabelSelector(&set.Spec.Selector)
	if err := read(ctx, a.request(http.MethodGet, pods).Param("labelSelector", selector), &podList); err != nil {
		return Workload{}, err
	}
	if err := read(ctx, a.request(http.MethodGet, claims).Param("labelSelector", selector), &claimList); err != nil {
		return Workload{}, err
	}
	workload := Workload{
		Name: name, Version: set.Metadata.ResourceVersion, Replicas: set.Spec.Replicas,
		Pending: set.Status.ObservedGeneration < set.Metadata.Generation,
		Pods:    map[int]Pod{}, Volumes: map[int]Volume{},
	}
	for _, pod := range podList.Items {
		if ordinal, isOurs := workload.ordinal(pod.Metadata.Name); isOurs {
			workload.Pods[ordinal] = pod.summarize(set.Status.UpdateRevision)
		}
	}
	for _, claim := range claimList.Items {
		if ordinal, isOurs := workload.ordinal(strings.TrimPrefix(claim.Metadata.Name, volumePrefix)); isOurs {
			workload.Volumes[ordinal] = summarizeClaim(claim.Metadata)
		}
	}
	return workload, nil
}

// summarizeClaim leaves both ids at zero unless both are valid. Such a volume is never deleted.
func summarizeClaim(claim metav1.ObjectMeta) Volume {
	cluster, clusterErr := strconv.ParseUint(claim.Annotations[clusterAnnotation], 10, 64)
	node, nodeErr := strconv.ParseUint(claim.Annotations[nodeAnnotation], 10, 64)
	if clusterErr != nil || nodeErr != nil {
		return Volume{UID: string(claim.UID)}
	}
	return Volume{UID: string(claim.UID), Cluster: cluster, Node: node, Terminating: claim.DeletionTimestamp != nil}
}

func (w Workload) podName(ordinal int) string { return fmt.Sprintf("%s-%d", w.Name, ordinal) }

// ordinal returns the number in a pod's name, and whether the name belongs to this StatefulSet.
func (w Workload) ordinal(name string) (int, bool) {
	ordinal, err := strconv.Atoi(strings.TrimPrefix(name, w.Name+"-"))
	return ordinal, err == nil && ordinal >= 0 && w.podName(ordinal) == name
}
