// This file tests the evidence that keeps the founder from creating a second cluster.

package main

import (
	"net/http"
	"net/http/httptest"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestEvidenceInClaims(t *testing.T) {
	type list = []metav1.ObjectMeta
	claim := func(name string, created int64, cluster string) metav1.ObjectMeta {
		annotations := map[string]string{clusterAnnotation: cluster}
		return metav1.ObjectMeta{Name: name, CreationTimestamp: metav1.Unix(created, 0), Annotations: annotations}
	}
	for want, found := range map[string]list{
		"":                                     {claim("a", 1, ""), claim("b", 1, ""), claim("c", 2, ""), {}},
		"the claim a belongs to the cluster 7": {claim("a", 1, "7"), {}},
		"the claim c belongs to the cluster 7": {claim("a", 1, ""), {}, claim("c", 1, "7")},
		"the claim b is older than a":          {claim("a", 2, ""), claim("b", 1, "")},
	} {
		if got := evidenceInClaims(found); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestEvidenceFromPeers(t *testing.T) {
	for status, want := range map[int]string{http.StatusOK: "127.0.0.1 is running", http.StatusBadGateway: ""} {
		peer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }))
		address := peer.Listener.Addr().String()
		if got := evidenceFromPeers(address, address); got != want {
			t.Errorf("status %d: got %q, want %q", status, got, want)
		}
		peer.Close()
	}
}
