// Package judge checks Pyralog's post-quantum transports against independent implementations. Start it with `tools/task network.tunnel`.
package judge

import (
	"bufio"
	"flag"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

var isolated = flag.Bool("isolated", false, "the process has a network namespace of its own")

// session runs programs in an empty directory.
type session struct {
	*testing.T
	directory string
}

func newSession(t *testing.T) session {
	if !*isolated {
		t.Fatal("start the judge with `tools/task network.tunnel`")
	}
	return session{t, t.TempDir()}
}

// must stops the test at an error.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// command prepares the program that an environment variable names.
func (s session) command(variable, arguments string) *exec.Cmd {
	command := exec.Command(os.Getenv(variable), strings.Fields(arguments)...)
	command.Dir, command.Env, command.Stderr = s.directory, []string{"HOME=" + s.directory}, os.Stderr
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return command
}

// start runs a program until the end of the test, and returns a function that reads its next line.
func (s session) start(variable, arguments string) func() string {
	command := s.command(variable, arguments)
	lines := bufio.NewScanner(must(command.StdoutPipe()))
	must(0, command.Start())
	s.Cleanup(func() {
		must(0, command.Process.Kill())
		must(command.Process.Wait())
	})
	return func() string {
		if !lines.Scan() {
			s.Fatalf("%s has ended", arguments)
		}
		return lines.Text()
	}
}
