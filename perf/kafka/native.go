package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
)

// What the same records cost a server of ours over its own protocol, and from one protocol to the other.
func measureNative(running server, records int) []figure {
	run := func(input io.Reader, arguments ...string) {
		command := exec.Command(running.program, append(arguments, "--server", running.native)...)
		command.Stdin = input
		var problems bytes.Buffer
		command.Stderr = &problems
		if command.Run() != nil {
			check(fmt.Errorf("%v: %s", arguments, &problems))
		}
	}
	var figures []figure
	for _, size := range []int{1024, 100} {
		own, theirs := fmt.Sprint("native-", size), fmt.Sprint("records-", size)
		lines, err := os.CreateTemp("", "lines")
		check(err)
		check(os.Remove(lines.Name()))
		thousand := bytes.Repeat(append(bytes.Repeat([]byte("x"), size), '\n'), 1000)
		for range records / 1000 {
			_, err := lines.Write(thousand)
			check(err)
		}
		check(lines.Sync())
		_, err = lines.Seek(0, io.SeekStart)
		check(err)
		run(nil, "log", "create", own, "--partitions", strconv.Itoa(partitions))
		for _, step := range []step{
			{"written natively", func() { run(lines, "produce", own) }},
			{"read natively", func() { run(nil, "consume", own) }},
			{"written by franz-go, read natively", func() { run(nil, "consume", theirs) }},
			{"written natively, read by franz-go", func() { read(running.kafka, own, records/1000*1000) }},
		} {
			figures = append(figures, step.measure(running, size, records)[0])
		}
		check(lines.Close())
	}
	return figures
}
