// Command pyralog-operator creates, scales and upgrades a Pyralog cluster that runs in containers.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"
)

const usage = `Usage:
  pyralog-operator run NAME             reconcile the PyralogCluster NAME in this pod's namespace
  pyralog-operator prepare [OPTIONS]    create or join a cluster if the data directory is new; see prepare -h
  pyralog-operator wait                 wait until new logs get three replicas
  pyralog-operator install FILE COPY    copy a seccomp profile to the host, and stay until SIGTERM

The settings and credentials come from the environment variables of the pyralog command.`

// pollInterval is the delay between two checks of a condition. A node starts in about this time.
const pollInterval = time.Second

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	var err error
	switch args := os.Args[1:]; {
	case len(args) == 2 && args[0] == "run":
		if err = run(ctx, args[1]); errors.Is(err, context.Canceled) {
			return
		}
	case len(args) > 0 && args[0] == "prepare":
		err = prepare(ctx, args[1:])
	case len(args) == 1 && args[0] == "wait":
		err = retry(ctx, func() error { return requireDefaultReplicas(ctx) })
	case len(args) == 3 && args[0] == "install":
		err = install(ctx, args[1], args[2])
	default:
		fmt.Fprintln(os.Stderr, usage)
		os.Exit(2)
	}
	if err != nil {
		log.Fatal(err)
	}
}

// requireDefaultReplicas fails while the cluster is so small that a new log would get fewer replicas than usual.
func requireDefaultReplicas(ctx context.Context) error {
	cluster, err := describeCluster(ctx)
	if err == nil && len(cluster.Members) < defaultReplicas {
		return fmt.Errorf("%d of %d nodes have joined", len(cluster.Members), defaultReplicas)
	}
	return err
}

// install copies a file and then blocks, because a DaemonSet restarts a container that exits.
func install(ctx context.Context, source, target string) error {
	content, err := os.ReadFile(source)
	if err != nil {
		return err
	}
	if err := writeAtomically(target, content, 0o644); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

// retry calls attempt until it succeeds or ctx ends, and logs each error that differs from the previous one.
func retry(ctx context.Context, attempt func() error) error {
	for logged := ""; ; {
		err := attempt()
		if err == nil {
			return nil
		}
		if err.Error() != logged {
			logged = err.Error()
			log.Print("waiting: ", logged)
		}
		if err := sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

func sleep(ctx context.Context, duration time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(duration):
		return nil
	}
}

func writeAtomically(path string, content []byte, mode os.FileMode) error {
	file, err := os.CreateTemp(filepath.Dir(path), ".new")
	if err != nil {
		return err
	}
	_, err = file.Write(content)
	if err = errors.Join(err, file.Chmod(mode), file.Sync(), file.Close()); err != nil {
		return errors.Join(err, os.Remove(file.Name()))
	}
	return renameDurably(file.Name(), path)
}

func renameDurably(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	parent, err := os.Open(filepath.Dir(to))
	if err != nil {
		return err
	}
	return errors.Join(parent.Sync(), parent.Close())
}
