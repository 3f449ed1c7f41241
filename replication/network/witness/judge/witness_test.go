// Checks both sides of the C2SP witness protocol against the Go implementations.
package judge

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"testing"

	"filippo.io/torchwood"
	"golang.org/x/mod/sumdb/note"
	"golang.org/x/mod/sumdb/tlog"
)

const origin = "example.org/logs"

type tree struct {
	size   int64
	hashes []tlog.Hash
}

func (tree *tree) ReadHashes(indexes []int64) (hashes []tlog.Hash, _ error) {
	for _, index := range indexes {
		hashes = append(hashes, tree.hashes[index])
	}
	return hashes, nil
}

func (tree *tree) add(leaf string) {
	tree.hashes = append(tree.hashes, must(tlog.StoredHashes(tree.size, []byte(leaf), tree))...)
	tree.size++
}

func (tree *tree) checkpoint(size int64) string {
	return torchwood.Checkpoint{Origin: origin, Tree: tlog.Tree{N: size, Hash: must(tlog.TreeHash(size, tree))}}.String()
}

// behindTLS returns the URL of a reverse proxy, whose certificate authority later commands trust.
func behindTLS(t *testing.T, target string) string {
	run(t, "", pyralog, "tls", "init", "--data-dir", "proxy")
	t.Setenv("SSL_CERT_FILE", "proxy/tls/ca.pem")
	proxy := httptest.NewUnstartedServer(http.StripPrefix("/prefix", httputil.NewSingleHostReverseProxy(must(url.Parse(target)))))
	certificate := must(tls.LoadX509KeyPair("proxy/tls/server.pem", "proxy/tls/server.key"))
	proxy.TLS = &tls.Config{Certificates: []tls.Certificate{certificate}}
	proxy.StartTLS()
	t.Cleanup(proxy.Close)
	return proxy.URL + "/prefix/"
}

func values(t *testing.T, log string) (values []string) {
	decoder := json.NewDecoder(strings.NewReader(run(t, "", pyralog, "consume", log, "--format", "json")))
	for decoder.More() {
		var record struct{ Value string }
		check(decoder.Decode(&record))
		values = append(values, record.Value)
	}
	return values
}

func TestLitewitnessCosignsThePublishedTree(t *testing.T) {
	enter(t)
	t.Setenv("PYRALOG__CLIENT__SERVERS", listen(t, pyralog, "serve", "--json", "--data-dir", "data", "--shards", "1", "--http", "off",
		"--kafka", "off", "--redis", "off", "--set", "server.pin=false", "--set", "integrity.checkpoint_interval=20ms"))
	publisher := strings.TrimSpace(run(t, "", network, "witness", "keygen", "key", "--origin", origin))
	must(note.NewSigner(strings.TrimSpace(string(must(os.ReadFile("key"))))))
	ours, theirs := startWitness(t, publisher), startLitewitness(t, publisher)
	policy := fmt.Sprintf("publisher = %q\nquorum = 2\nmax_age = '1h'\nwitness = [{key = %q, url = %q}, {key = %q, url = %q}]",
		publisher, ours.verifier, ours.url, theirs.verifier, behindTLS(t, theirs.url))
	check(os.WriteFile("policy", []byte(policy), 0o600))
	run(t, "", pyralog, "log", "create", "orders", "--partitions", "1", "--integrity", "signed")

	for round := range 12 {
		run(t, fmt.Sprintln(round), pyralog, "produce", "orders")
		records := run(t, "", pyralog, "consume", "orders", "--verify", "every")
		run(t, "", network, "witness", "publish", "--key-file", "key", "--policy", "policy", "--once")
		if read := run(t, "", network, "witness", "read", "orders", "--policy", "policy", "--state", "state"); read != records {
			t.Fatalf("read %q, expected %q", read, records)
		}
		var expected tree
		for _, leaf := range values(t, "pyralog.checkpoints") {
			expected.add(leaf)
		}
		notes := values(t, "pyralog.cosignatures")
		verifiers := note.VerifierList(must(note.NewVerifier(publisher)), ours.verifier, theirs.verifier)
		opened := must(note.Open([]byte(notes[len(notes)-1]), verifiers))
		if len(opened.Sigs) != 3 || opened.Text != expected.checkpoint(int64(round)+1) {
			t.Fatalf("unexpected note %+v", opened)
		}
	}
}

func TestBothWitnessesGiveTheSameResponses(t *testing.T) {
	enter(t)
	random := rand.New(rand.NewPCG(1, 2))
	secret, publisher, err := note.GenerateKey(rand.NewChaCha8([32]byte{1}), origin)
	check(err)
	forged, _, err := note.GenerateKey(rand.NewChaCha8([32]byte{2}), origin)
	check(err)
	witnesses := []witness{startWitness(t, publisher), startLitewitness(t, publisher)}
	var honest, forked tree
	for leaf := range 5000 {
		honest.add(fmt.Sprint(leaf))
		forked.add(fmt.Sprint(leaf + 1))
	}

	known, statuses := int64(0), map[int]int{}
	for range 400 {
		history, old, size, key, extension := &honest, known, known+random.Int64N(12), secret, ""
		switch fault := random.IntN(10); {
		case known == 0:
			size++
		case fault == 0:
			history = &forked
		case fault == 1:
			old = random.Int64N(size + 3)
		case fault == 2:
			key = forged
		case fault == 3:
			size = 1 + random.Int64N(known)
		case fault == 4:
			extension = "an extension line\n"
		}
		request, text := fmt.Sprintf("old %d\n", old), history.checkpoint(size)+extension
		if 0 < old && old < size {
			for _, hash := range must(tlog.ProveTree(size, old, history)) {
				request += hash.String() + "\n"
			}
		}
		signed := string(must(note.Sign(&note.Note{Text: text}, must(note.NewSigner(key)))))
		status, conflict := submit(witnesses[0], request, signed)
		if expected, expectedConflict := submit(witnesses[1], request, signed); status != expected || conflict != expectedConflict {
			t.Fatalf("got %d %q, expected %d %q for\n%s\n%s", status, conflict, expected, expectedConflict, request, signed)
		}
		if statuses[status]++; status == http.StatusOK {
			known = size
		}
	}
	if t.Log(statuses); len(statuses) != 5 {
		t.Fatal("expected the statuses 200, 400, 403, 409 and 422")
	}
}

// submit returns the status, and the content type and body of a conflict. It panics if a cosignature is invalid.
func submit(witness witness, header, signed string) (status int, conflict string) {
	response := must(http.Post(witness.url+"/add-checkpoint", "", strings.NewReader(header+"\n"+signed)))
	body := string(must(io.ReadAll(response.Body)))
	check(response.Body.Close())
	switch response.StatusCode {
	case http.StatusOK:
		must(note.Open([]byte(signed+body), note.VerifierList(witness.verifier)))
	case http.StatusConflict:
		conflict = response.Header.Get("Content-Type") + " " + body
	}
	return response.StatusCode, conflict
}
