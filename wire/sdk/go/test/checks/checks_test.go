// Package checks tests the installed module with values that the adapter cannot express. The variable ws has the
// server's address.
package checks

import (
	"database/sql"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"pyralog"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func connect(t *testing.T) *pyralog.Client {
	if os.Getenv("ws") == "" {
		t.Fatal("this test needs a server: use tools/task sdk.go")
	}
	client := must(pyralog.Connect(t.Context(), pyralog.Config{URLs: []string{os.Getenv("ws")}}))
	t.Cleanup(client.Close)
	return client
}

func TestInvalidRecordFailsAlone(t *testing.T) {
	client := connect(t)
	must(0, client.CreateLog(t.Context(), "checks", 1))
	producer := must(client.Producer(t.Context(), "checks"))
	headers := func(count, length int) []pyralog.Header {
		return slices.Repeat([]pyralog.Header{{Name: "é", Value: make([]byte, length)}}, count)
	}
	var calls sync.WaitGroup
	send := func(record pyralog.NewRecord, kind pyralog.Kind) {
		calls.Go(func() {
			if _, err := producer.Send(t.Context(), record); pyralog.KindOf(err) != kind {
				t.Errorf("expected %q, but got %v", kind, err)
			}
		})
	}
	for _, record := range []pyralog.NewRecord{
		{Key: make([]byte, 65_537)}, {Headers: headers(65, 0)}, {Headers: headers(64, 4095)},
		{Headers: []pyralog.Header{{Name: "\xff"}}}, {Partition: new(-1)}, {Partition: new(1)},
	} {
		send(pyralog.NewRecord{Key: make([]byte, 65_536), Headers: headers(64, 4094)}, "")
		send(record, pyralog.Invalid)
		send(pyralog.NewRecord{}, "")
	}
	calls.Wait()
	client.Close()
	if _, err := producer.Send(t.Context(), pyralog.NewRecord{}); err == nil || err.Error() != "pyralog: failed: the client is closed" {
		t.Errorf("after Close: %v", err)
	}
}

func TestValuersAreUnwrapped(t *testing.T) {
	args := []any{sql.NullString{}, (*sql.NullString)(nil), &sql.NullInt64{Int64: 5, Valid: true}, "\ufffd"}
	statement := pyralog.Statement{Text: "SELECT $1 IS NULL AND $2 IS NULL AND $3 = 5 AND $4 = chr(65533)", Args: args}
	for batch, err := range must(connect(t).Query(t.Context(), statement)).Batches() {
		if must(batch, err).Column(0).ValueStr(0) != "true" {
			t.Error(batch)
		}
	}
}

func TestUnsupportedParametersAreInvalid(t *testing.T) {
	client := connect(t)
	statements := []pyralog.Statement{{Text: "SELECT '\xff'"}}
	for _, value := range []any{struct{ A int }{}, []int{1}, map[string]int{}, "\xff", sql.NullString{String: "\xff", Valid: true}} {
		statements = append(statements, pyralog.Statement{Text: "SELECT $1", Args: []any{value}})
	}
	for _, value := range []any{[]sql.NullString{{}}, []string{"\xff"}, map[string]int{"\xff": 1}} {
		statements = append(statements, pyralog.Statement{Text: "RETURN $a", Language: pyralog.Cypher, Graph: "g", Params: map[string]any{"a": value}})
	}
	for _, statement := range statements {
		if _, err := client.Exec(t.Context(), statement); pyralog.KindOf(err) != pyralog.Invalid {
			t.Errorf("%#v: %v", statement, err)
		}
	}
}

func TestAddressWithoutPathGivesHint(t *testing.T) {
	_, err := pyralog.Connect(t.Context(), pyralog.Config{URLs: []string{strings.TrimSuffix(os.Getenv("ws"), "/rpc")}})
	if err == nil || !strings.Contains(err.Error(), "lacks the path /rpc") {
		t.Error(err)
	}
}
