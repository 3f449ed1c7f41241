// Checks with Porcupine that a replicated log is linearizable while real processes are killed and suspended.
//
// Clients append unique values to one partition and read its newest record. Each of them is a run of the command-line
// program, so the check relies on no code of ours besides the product.
package main

import (
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/anishathalye/porcupine"
)

const clients = 4

// The padding of each record, which makes it large enough to be stored in a stripe.
var padding = strings.Repeat(" ", 512)

var (
	program = flag.String("program", "target/debug/pyralog", "the program to test")
	nodes   = flag.Int("nodes", 3, "the number of nodes")
	faults  = flag.Int("faults", 6, "the number of faults to inject")
	seed    = flag.Uint64("seed", 1, "the seed of the faults, which does not fix their timing")
	levels  = flag.String("levels", "linearizable,quorum", "the read levels to use")
	flags   = flag.String("log", "", "further flags for `pyralog log create`")
)

// An operation appends a value, or reads the value of the newest record.
type operation struct {
	isAppend bool
	value    string
	// The outcome of an append that has failed is unknown.
	hasFailed  bool
	start, end time.Duration
}

// A step is an operation whose value has been replaced with its offset in the final log.
type step struct {
	isAppend bool
	offset   int
}

// The state of the model is the offset of the newest record.
var model = porcupine.Model{
	Init: func() any { return 0 },
	Step: func(state, input, _ any) (bool, any) {
		next := input.(step)
		if next.isAppend {
			return next.offset == state.(int)+1, next.offset
		}
		return next.offset == state.(int), state
	},
}

func main() {
	flag.Parse()
	if err := judge(); err != nil {
		fmt.Fprintln(os.Stderr, "FAILED:", err)
		os.Exit(1)
	}
}

func judge() error {
	directory, err := os.MkdirTemp("", "pyralog-judge")
	if err != nil {
		return err
	}
	defer os.RemoveAll(directory)
	c, err := startCluster(*program, directory, *nodes)
	if err != nil {
		return err
	}
	defer c.stop()
	create := append([]string{"log", "create", "a", "--partitions", "1"}, strings.Fields(*flags)...)
	if _, err := c.run("", create...); err != nil {
		return err
	}
	if _, err := c.run("first\n", "produce", "a"); err != nil {
		return err
	}
	var group sync.WaitGroup
	began, done, histories := time.Now(), make(chan struct{}), make([][]operation, clients)
	for client := range clients {
		group.Go(func() { histories[client] = work(c, client, began, done) })
	}
	err = injectFaults(c)
	close(done)
	group.Wait()
	if err != nil {
		return err
	}
	final, err := c.run("", "consume", "a", "--read-level", "linearizable")
	if err != nil {
		return err
	}
	return check(slices.Concat(histories...), strings.Fields(final))
}

// work runs the operations of one client until done is closed. Failed reads are left out, because they have no effect.
func work(c *cluster, client int, began time.Time, done <-chan struct{}) (history []operation) {
	random, choices := rand.New(rand.NewPCG(*seed, uint64(client))), strings.Split(*levels, ",")
	for number := 0; ; number++ {
		select {
		case <-done:
			return history
		default:
		}
		first, next := random.IntN(len(c.nodes)), operation{isAppend: random.IntN(2) == 0, start: time.Since(began)}
		var err error
		if next.isAppend {
			next.value = fmt.Sprintf("%d-%d", client, number)
			_, err = c.runFrom(first, next.value+padding+"\n", "produce", "a", "--timeout", "3s")
		} else {
			var newest string
			level := choices[random.IntN(len(choices))]
			newest, err = c.runFrom(first, "", "consume", "a", "--from", "last:1", "--read-level", level, "--timeout", "3s")
			// Records may arrive between the request for the end of the log and the read.
			values := append([]string{""}, strings.Fields(newest)...)
			next.value = values[len(values)-1]
		}
		next.end, next.hasFailed = time.Since(began), err != nil
		if next.isAppend || err == nil {
			history = append(history, next)
		}
	}
}

// injectFaults kills or suspends one node at a time, for up to twice the failure timeout.
func injectFaults(c *cluster) error {
	random := rand.New(rand.NewPCG(*seed, clients))
	for range *faults {
		time.Sleep(time.Second)
		n, duration := c.nodes[random.IntN(len(c.nodes))], time.Duration(random.Int64N(int64(2*time.Second)))
		var err error
		if random.IntN(2) == 0 {
			n.kill()
			time.Sleep(duration)
			err = c.start(n)
		} else {
			err = n.process.Process.Signal(syscall.SIGSTOP)
			time.Sleep(duration)
			err = errors.Join(err, n.process.Process.Signal(syscall.SIGCONT))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func check(history []operation, final []string) error {
	offsets := map[string]int{}
	for offset, value := range final {
		if _, isKnown := offsets[value]; isKnown {
			return fmt.Errorf("the log has %q twice", value)
		}
		offsets[value] = offset
	}
	var operations []porcupine.Operation
	reads := 0
	for _, it := range history {
		offset, isStored := offsets[it.value]
		switch {
		case !isStored && it.hasFailed:
			continue
		case !isStored:
			return fmt.Errorf("%q was acknowledged or read, but the log lacks it", it.value)
		case it.hasFailed:
			it.end = math.MaxInt64 // The append may have taken effect at any later time.
		case !it.isAppend:
			reads++
		}
		operations = append(operations,
			porcupine.Operation{Input: step{it.isAppend, offset}, Call: int64(it.start), Return: int64(it.end)})
	}
	if reads == 0 || len(final) == 1 {
		return errors.New("no read or no append has succeeded")
	}
	if !porcupine.CheckOperations(model, operations) {
		return fmt.Errorf("the history of %d operations is not linearizable", len(operations))
	}
	fmt.Printf("linearizable: %d appends and %d reads on %d nodes %s\n", len(operations)-reads, reads, *nodes, *flags)
	return nil
}
