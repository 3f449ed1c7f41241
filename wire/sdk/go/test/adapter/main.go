// Adapter translates the requests of the scenario harness into calls of the installed module.
package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/apache/arrow-go/v18/arrow"
	"pyralog"
)

type object = map[string]any

type request struct {
	Op, Client, Name, Log, Group, Counter, File, Note, Receipt, Key      string
	Text, Query, Graph, Database, Transaction, User, Password, Token, CA string
	URLs                                                                 []string
	Partitions, Count, TimeoutMs, HeartbeatTimeoutMs                     int
	From                                                                 any
	Records                                                              []pyralog.NewRecord
	Content                                                              []byte
	Language                                                             pyralog.Language
	ReadOnly, CountOnly                                                  bool
	Args                                                                 []any
	Params, Variables                                                    object
}

var (
	ctx           = context.Background()
	clients       = map[string]*pyralog.Client{}
	producers     = map[[2]string]*pyralog.Producer{}
	subscriptions = map[string]*pyralog.Subscription{}
	consumers     = map[string]*pyralog.Consumer{}
	transactions  = map[string]*pyralog.Tx{}
)

func main() {
	for input := json.NewDecoder(os.Stdin); ; {
		var r request
		err := input.Decode(&r)
		if err == io.EOF {
			return
		}
		check(err)
		result, err := execute(r, clients[r.Client])
		response := object{"ok": result}
		if failure := new(pyralog.Error); errors.As(err, &failure) {
			response = object{"error": object{"kind": failure.Kind, "sqlstate": failure.SQLState, "message": failure.Message}}
		} else {
			check(err)
		}
		check(json.NewEncoder(os.Stdout).Encode(response))
	}
}

func execute(r request, client *pyralog.Client) (result any, err error) {
	switch r.Op {
	case "connect":
		clients[r.Client], err = connect(r)
	case "close":
		client.Close()
	case "createLog":
		err = client.CreateLog(ctx, r.Log, r.Partitions)
	case "produce":
		key := [2]string{r.Client, r.Log}
		if producers[key] == nil {
			if producers[key], err = client.Producer(ctx, r.Log); err != nil {
				return nil, err
			}
		}
		return producers[key].Send(ctx, r.Records...)
	case "subscribe":
		subscriptions[r.Name], err = client.Subscribe(ctx, r.Log, start(r.From))
	case "read":
		return read(subscriptions[r.Name], r.Count)
	case "join":
		consumers[r.Name], err = client.Consumer(ctx, pyralog.ConsumerConfig{Group: r.Group, Log: r.Log})
	case "poll":
		records, err := consumers[r.Name].Poll(ctx, 200*time.Millisecond)
		return object{"records": records, "partitions": append([]int{}, consumers[r.Name].Partitions()...)}, err
	case "seek":
		err = consumers[r.Name].Seek(ctx, pyralog.Location{})
	case "commit":
		err = consumers[r.Name].Commit(ctx)
	case "leave":
		err = consumers[r.Name].Commit(ctx)
		consumers[r.Name].Close()
	case "ids":
		ids, err := client.IDs(ctx, r.Count)
		return decimals(ids...), err
	case "createCounter":
		err = client.CreateCounter(ctx, r.Counter)
	case "take":
		first, err := client.Take(ctx, r.Counter, r.Count)
		return decimals(first)[0], err
	case "notarize":
		return client.Notarize(ctx, bytes.NewReader(r.Content), pyralog.NotarizeOptions{Name: r.File, Note: r.Note, Log: r.Log})
	case "verify":
		return pyralog.VerifyReceipt(r.Receipt, bytes.NewReader(r.Content), r.Key)
	case "query":
		return query(r, client)
	case "abandon":
		return abandon(client, r.Text), nil
	case "graphql":
		return client.GraphQL(ctx, pyralog.GraphQLRequest{Query: r.Query, Variables: r.Variables, Database: r.Database, ReadOnly: r.ReadOnly})
	case "begin":
		transactions[r.Name], err = client.Begin(ctx, r.Database)
	case "commitTransaction":
		err = transactions[r.Name].Commit(ctx)
	case "rollback":
		transactions[r.Name].Rollback()
	default:
		err = errors.New("unknown operation " + r.Op)
	}
	return nil, err
}

func connect(r request) (*pyralog.Client, error) {
	config := pyralog.Config{URLs: r.URLs, User: r.User, Password: r.Password, Token: r.Token}
	config.Timeout = time.Duration(r.TimeoutMs) * time.Millisecond
	config.HeartbeatTimeout = time.Duration(r.HeartbeatTimeoutMs) * time.Millisecond
	if r.CA != "" {
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		config.TLS.RootCAs.AppendCertsFromPEM([]byte(r.CA))
	}
	return pyralog.Connect(ctx, config)
}

func start(from any) pyralog.Start {
	switch from {
	case "earliest":
		return pyralog.Earliest()
	case "latest":
		return pyralog.Latest()
	}
	if ms, ok := from.(float64); ok {
		return pyralog.Since(time.UnixMilli(int64(ms)))
	}
	var positions []uint64
	for _, text := range from.([]any) {
		positions = append(positions, must(strconv.ParseUint(text.(string), 10, 64)))
	}
	return pyralog.Resume("", positions)
}

func read(subscription *pyralog.Subscription, count int) (any, error) {
	var records []pyralog.StoredRecord
	for record, err := range subscription.Records(ctx) {
		if err != nil {
			return nil, err
		}
		if records = append(records, record); len(records) == count {
			break
		}
	}
	return object{"records": records, "positions": decimals(subscription.Positions()...)}, nil
}

func query(r request, client *pyralog.Client) (any, error) {
	for index, value := range r.Args {
		r.Args[index] = decode(value)
	}
	for name, value := range r.Params {
		r.Params[name] = decode(value)
	}
	run := client.Query
	if r.Transaction != "" {
		run = transactions[r.Transaction].Query
	}
	result, err := run(ctx, pyralog.Statement{
		Text: r.Text, Language: r.Language, Args: r.Args, Params: r.Params, Graph: r.Graph, Database: r.Database, ReadOnly: r.ReadOnly,
	})
	if err != nil {
		return nil, err
	}
	columns, rows, count := []string{}, [][]any{}, int64(0)
	for _, field := range result.Schema().Fields() {
		columns = append(columns, field.Name)
	}
	for batch, err := range result.Batches() {
		if err != nil {
			return nil, err
		}
		count += batch.NumRows()
		for row := 0; row < int(batch.NumRows()) && !r.CountOnly; row++ {
			var cells []any
			for _, column := range batch.Columns() {
				if arrow.IsInteger(column.DataType().ID()) && column.IsValid(row) {
					cells = append(cells, column.ValueStr(row))
				} else {
					cells = append(cells, column.GetOneForMarshal(row))
				}
			}
			rows = append(rows, cells)
		}
	}
	return object{"columns": columns, "rows": rows, "count": count}, nil
}

func abandon(client *pyralog.Client, text string) bool {
	for batch, err := range must(client.Query(ctx, pyralog.Statement{Text: text})).Batches() {
		return must(batch, err).NumRows() > 0
	}
	return false
}

func decode(value any) any {
	tagged, _ := value.(object)
	for tag, content := range tagged {
		text, _ := content.(string)
		switch tag {
		case "int":
			return must(strconv.ParseInt(text, 10, 64))
		case "float":
			return must(strconv.ParseFloat(text, 64))
		case "decimal":
			return pyralog.Decimal(text)
		case "bytes":
			return must(base64.StdEncoding.DecodeString(text))
		case "timestamp":
			return time.UnixMicro(must(strconv.ParseInt(text, 10, 64)))
		}
		return content
	}
	return value
}

func decimals(numbers ...uint64) (texts []string) {
	for _, number := range numbers {
		texts = append(texts, strconv.FormatUint(number, 10))
	}
	return texts
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
