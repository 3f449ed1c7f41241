// Compares a server of ours with Apache Kafka, for the same client: `tools/task bench.kafka`.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	partitions  = 8
	rounds      = 3
	loneRecords = 2000
	// What `getconf CLK_TCK` says on Linux, whatever the machine.
	ticksPerSecond = 100
)

// What was measured, in the order of the table.
type figure struct {
	name  string
	value float64
}

// A process and its address for Kafka's clients. One of ours also has a program that is its client, and an address for that.
type server struct {
	command                *exec.Cmd
	kafka, program, native string
}

// Something that a client does with all records.
type step struct {
	name string
	run  func()
}

// The processor time of the server, and the rate.
func (step step) measure(running server, bytes, records int) []figure {
	began, busy := time.Now(), cpu(running.command)
	step.run()
	rate, million := float64(records)/time.Since(began).Seconds(), float64(records)/1e6
	return []figure{
		{fmt.Sprintf("%d B %s, processor time of the server for a million, s", bytes, step.name), (cpu(running.command) - busy) / million},
		{fmt.Sprintf("%d B %s, records/s", bytes, step.name), rate},
	}
}

func main() {
	runtime.LockOSThread() // servers end with the thread that has started them
	program, jars := os.Args[1], os.Args[2]
	records, err := strconv.Atoi(os.Args[3])
	check(err)
	servers := []func(string) server{
		func(folder string) server { return startPyralog(program, folder) },
		func(folder string) server { return startKafka(jars, folder) },
	}
	var names []string
	found := map[string][2][]float64{}
	for range rounds {
		for which, start := range servers {
			for _, figure := range measure(start, records) {
				if !slices.Contains(names, figure.name) {
					names = append(names, figure.name)
				}
				both := found[figure.name]
				both[which] = append(both[which], figure.value)
				found[figure.name] = both
			}
		}
	}
	fmt.Printf("| median of %d rounds | Pyralog | Apache Kafka | ratio |\n|---|---|---|---|\n", rounds)
	for _, name := range names {
		ours := median(found[name][0])
		if len(found[name][1]) == 0 {
			fmt.Printf("| %s | %s | | |\n", name, short(ours))
			continue
		}
		kafkas := median(found[name][1])
		fmt.Printf("| %s | %s | %s | %.2f |\n", name, short(ours), short(kafkas), kafkas/ours)
	}
}

// Measures a server from its start to its end.
func measure(start func(string) server, records int) []figure {
	folder, err := os.MkdirTemp("", "compare")
	check(err)
	defer os.RemoveAll(folder)
	running := start(folder)
	command, address := running.command, running.kafka
	defer func() {
		check(command.Process.Kill())
		_ = command.Wait() // says that it was killed
	}()
	// So that what Java compiles on the way is not counted.
	for _, bytes := range []int{1024, 100} {
		write(address, fmt.Sprint("warm-", bytes), records/4, bytes)
		read(address, fmt.Sprint("warm-", bytes), records/4)
	}
	var figures []figure
	for _, bytes := range []int{1024, 100} {
		topic := fmt.Sprint("records-", bytes)
		for _, step := range []step{
			{"written", func() { write(address, topic, records, bytes) }},
			{"read", func() { read(address, topic, records) }},
		} {
			figures = append(figures, step.measure(running, bytes, records)...)
		}
	}
	latencies := lone(address)
	figures = append(figures,
		figure{"lone record of 1024 B, median, us", latencies[len(latencies)/2]},
		figure{"lone record of 1024 B, p99, us", latencies[len(latencies)*99/100]},
		figure{"most memory, MB", status(command, "VmHWM:") / 1000})
	if running.native != "" {
		figures = append(figures, measureNative(running, records)...)
	}
	return figures
}

func startPyralog(program, folder string) server {
	command := pinned(program, "serve", "--json", "--data-dir", folder, "--shards", "1", "--log-level", "warn",
		"--listen", "127.0.0.1:0", "--http", "off", "--kafka", "127.0.0.1:0")
	output, err := command.StdoutPipe()
	check(err)
	check(command.Start())
	var ready struct{ Kafka, Listen string }
	check(json.NewDecoder(output).Decode(&ready))
	return server{command, ready.Kafka, program, ready.Listen}
}

// Starts one node with the settings that Kafka comes with, and the options of its own start script.
func startKafka(jars, folder string) server {
	address, controller := freeAddress(), freeAddress()
	settings := filepath.Join(folder, "server.properties")
	check(os.WriteFile(settings, fmt.Appendf(nil, `process.roles=broker,controller
node.id=1
controller.quorum.voters=1@%[2]s
listeners=PLAINTEXT://%[1]s,CONTROLLER://%[2]s
controller.listener.names=CONTROLLER
log.dirs=%[3]s/data
`, address, controller, folder), 0o600))
	java := []string{"-Xmx1G", "-Xms1G", "-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20",
		"-XX:InitiatingHeapOccupancyPercent=35", "-XX:+ExplicitGCInvokesConcurrent", "-XX:MaxInlineLevel=15",
		"-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", jars}
	format := exec.Command("java", append(java, "kafka.tools.StorageTool", "format", "--cluster-id", "AAAAAAAAAAAAAAAAAAAAAQ",
		"--config", settings)...)
	format.Stderr = os.Stderr
	check(format.Run())
	command := pinned("java", append(java, "kafka.Kafka", settings)...)
	check(command.Start())
	client := connect(address)
	defer client.Close()
	for client.Ping(context.Background()) != nil {
		time.Sleep(100 * time.Millisecond)
	}
	return server{command: command, kafka: address}
}

// A program that has the first processor; `run` gives us the second.
func pinned(program string, arguments ...string) *exec.Cmd {
	command := exec.Command("taskset", append([]string{"-c", "0", program}, arguments...)...)
	command.Stderr = os.Stderr
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return command
}

func freeAddress() string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	defer listener.Close()
	return listener.Addr().String()
}

func connect(address string, options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(address), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MaxBufferedRecords(250_000))...)
	check(err)
	return client
}

func write(address, topic string, records, bytes int) {
	client := connect(address, kgo.DefaultProduceTopic(topic))
	defer client.Close()
	_, err := kadm.NewClient(client).CreateTopic(context.Background(), partitions, 1, nil, topic)
	check(err)
	value := make([]byte, bytes)
	for range records {
		client.Produce(context.Background(), kgo.SliceRecord(value), func(_ *kgo.Record, err error) { check(err) })
	}
	check(client.Flush(context.Background()))
}

func read(address, topic string, records int) {
	client := connect(address, kgo.ConsumeTopics(topic))
	defer client.Close()
	for records > 0 {
		fetches := client.PollFetches(context.Background())
		check(fetches.Err())
		records -= fetches.NumRecords()
	}
}

// The microseconds until a record is acknowledged that is sent alone, in ascending order.
func lone(address string) []float64 {
	client := connect(address, kgo.DefaultProduceTopic("records-1024"))
	defer client.Close()
	latencies := make([]float64, loneRecords)
	for i := range latencies {
		began := time.Now()
		check(client.ProduceSync(context.Background(), kgo.SliceRecord(make([]byte, 1024))).FirstErr())
		latencies[i] = float64(time.Since(began).Microseconds())
	}
	slices.Sort(latencies)
	return latencies
}

// Seconds of processor time that a process has used.
func cpu(command *exec.Cmd) float64 {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", command.Process.Pid))
	check(err)
	fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')'):]))
	var ticks float64
	for _, field := range fields[12:14] { // utime and stime
		count, err := strconv.ParseFloat(field, 64)
		check(err)
		ticks += count
	}
	return ticks / ticksPerSecond
}

// A number of kB that the kernel tells of a process.
func status(command *exec.Cmd, name string) float64 {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", command.Process.Pid))
	check(err)
	_, rest, _ := strings.Cut(string(status), name)
	value, err := strconv.ParseFloat(strings.Fields(rest)[0], 64)
	check(err)
	return value
}

// Three digits, or all before the point.
func short(value float64) string {
	if value >= 100 {
		return fmt.Sprintf("%.0f", value)
	}
	return fmt.Sprintf("%.3g", value)
}

func median(values []float64) float64 {
	slices.Sort(values)
	return values[len(values)/2]
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}
