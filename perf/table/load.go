// Loads a server through the Go SDK, franz-go, HTTP or OTLP. loads.py describes the arguments.
package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"pyralog"
)

// batchBytes is the size of a request that this program batches itself.
const batchBytes = 1 << 20

type job struct {
	Library, Address, Log, Lines, CA string
	Records, Producers, Partitions   int
	IsRead, IsAlone, IsCompressed    bool
	values                           [][]byte
}

var ctx = context.Background()

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	var j job
	check(json.Unmarshal([]byte(os.Args[1]), &j))
	j.values = bytes.Split(bytes.TrimSpace(must(os.ReadFile(j.Lines))), []byte("\n"))
	prepare := map[string]func(int) func(){"sdk": j.sdk, "kafka": j.kafka, "http": j.http, "otlp": j.http}[j.Library]
	var passes []func()
	for producer := range j.Producers {
		passes = append(passes, prepare(producer))
	}
	pass := func() {
		var group sync.WaitGroup
		for _, pass := range passes {
			group.Go(pass)
		}
		group.Wait()
	}
	pass()
	fmt.Println("warm")
	must(bufio.NewReader(os.Stdin).ReadString('\n'))
	pass()
	fmt.Println("done")
	must(io.ReadAll(os.Stdin))
}

// batches divides the records of one producer into requests.
func (j job) batches() (all [][][]byte) {
	size := batchBytes
	for index := range j.Records / j.Producers {
		value := j.values[index%len(j.values)]
		if size += len(value) + 32; j.IsAlone || size > batchBytes {
			all, size = append(all, nil), len(value)
		}
		all[len(all)-1] = append(all[len(all)-1], value)
	}
	return all
}

func (j job) sdk(int) func() {
	client := must(pyralog.Connect(ctx, pyralog.Config{URLs: []string{j.Address}}))
	if j.IsRead {
		return func() {
			subscription, left := must(client.Subscribe(ctx, j.Log, pyralog.Earliest())), j.Records
			defer subscription.Close()
			for _, err := range subscription.Records(ctx) {
				check(err)
				if left--; left == 0 {
					return
				}
			}
		}
	}
	producer, batches := must(client.Producer(ctx, j.Log)), j.batches()
	return func() {
		var records []pyralog.NewRecord
		for _, batch := range batches {
			records = records[:0]
			for _, value := range batch {
				records = append(records, pyralog.NewRecord{Value: value})
			}
			must(producer.Send(ctx, records...))
		}
	}
}

func (j job) kafka(producer int) func() {
	options := []kgo.Opt{kgo.SeedBrokers(j.Address), kgo.ProducerBatchCompression(kgo.NoCompression())}
	if j.CA != "" {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(must(os.ReadFile(j.CA)))
		options = append(options, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}))
	}
	if j.IsRead {
		return func() {
			client := must(kgo.NewClient(append(options, kgo.ConsumeTopics(j.Log))...))
			defer client.Close()
			for left := j.Records; left > 0; {
				fetches := client.PollFetches(ctx)
				check(fetches.Err())
				left -= fetches.NumRecords()
			}
		}
	}
	options = append(options, kgo.DefaultProduceTopic(j.Log), kgo.MaxBufferedRecords(j.Records), kgo.MaxBufferedBytes(64<<20))
	if j.IsCompressed {
		options = append(options, kgo.ProducerBatchCompression(kgo.ZstdCompression()))
	}
	if j.IsAlone {
		options = append(options, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0))
	}
	client := must(kgo.NewClient(options...))
	return func() {
		for index := range j.Records / j.Producers {
			record := kgo.SliceRecord(j.values[index%len(j.values)])
			if j.IsAlone {
				record.Partition = int32((producer + index*j.Producers) % j.Partitions)
				check(client.ProduceSync(ctx, record).FirstErr())
			} else {
				client.Produce(ctx, record, func(_ *kgo.Record, err error) { check(err) })
			}
		}
		check(client.Flush(ctx))
	}
}

func (j job) http(int) func() {
	client, url := &http.Client{Transport: &http.Transport{}}, "http://"+j.Address+"/logs/"+j.Log
	var body bytes.Buffer
	receive := func(response *http.Response, err error) *http.Response {
		body.Reset()
		must(body.ReadFrom(must(response, err).Body))
		if check(response.Body.Close()); response.StatusCode != http.StatusOK {
			log.Fatal(response.Status, &body)
		}
		return response
	}
	if j.IsRead {
		return func() {
			for left, from := j.Records, "earliest"; left > 0; left -= bytes.Count(body.Bytes(), []byte("\n")) {
				from = receive(client.Get(url + "/records?from=" + from)).Header.Get("Pyralog-Next")
			}
		}
	}
	batches := j.batches()
	return func() {
		for _, batch := range batches {
			if j.Library == "otlp" {
				receive(client.Post(url+"/v1/logs", "application/x-protobuf", bytes.NewReader(exportRequest(batch))))
			} else {
				receive(client.Post(url+"/records", "application/x-ndjson", bytes.NewReader(bytes.Join(batch, []byte("\n")))))
			}
		}
	}
}

// exportRequest returns an ExportLogsServiceRequest with one resource, whose records have a time and a text.
func exportRequest(values [][]byte) []byte {
	field := func(to []byte, number byte, content []byte) []byte {
		return append(binary.AppendUvarint(append(to, number<<3|2), uint64(len(content))), content...)
	}
	time := binary.LittleEndian.AppendUint64([]byte{1<<3 | 1}, 1_767_225_600_000_000_000)
	var records, record, text []byte
	for _, value := range values {
		text = field(text[:0], 1, value)
		record = field(append(record[:0], time...), 5, text)
		records = field(records, 2, record)
	}
	service := slices.Concat(field(nil, 1, []byte("service.name")), field(nil, 2, field(nil, 1, []byte("shop"))))
	return field(nil, 1, field(field(nil, 1, field(nil, 1, service)), 2, records))
}
