package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// A cluster is a set of server processes on the loopback interface.
type cluster struct {
	program string
	nodes   []*node
}

type node struct {
	directory string
	// The client address. The first start chooses a free port, and later starts reuse it.
	address string
	process *exec.Cmd
}

func startCluster(program, directory string, size int) (*cluster, error) {
	c := &cluster{program: program}
	var founded struct{ Token string }
	for index := range size {
		n := &node{directory: filepath.Join(directory, fmt.Sprint(index)), address: "127.0.0.1:0"}
		var err error
		if index == 0 {
			err = c.decode(&founded, "cluster", "init", "--json", "--data-dir", n.directory)
		} else {
			_, err = c.run("", "cluster", "join", "--token", founded.Token, "--data-dir", n.directory)
		}
		if err == nil {
			err = c.start(n)
		}
		if err != nil {
			c.stop()
			return nil, err
		}
		c.nodes = append(c.nodes, n)
	}
	return c, nil
}

// start runs a node's server. It retries, because another connection may briefly use the port of a killed server.
func (c *cluster) start(n *node) error {
	var problem strings.Builder
	for range 50 {
		problem.Reset()
		n.process = exec.Command(c.program, "serve", "--json", "--data-dir", n.directory, "--listen", n.address,
			"--http", "off", "--kafka", "off", "--redis", "off", "--shards", "1", "--log-level", "error",
			"--set", "cluster.listen=127.0.0.1:0", "--set", "server.pin=false", "--set", "server.spin=0s")
		n.process.Stderr = &problem
		output, err := n.process.StdoutPipe()
		if err != nil {
			return err
		}
		if err := n.process.Start(); err != nil {
			return err
		}
		var ready struct{ Listen string }
		line, _ := bufio.NewReader(output).ReadBytes('\n')
		if json.Unmarshal(line, &ready) == nil && ready.Listen != "" {
			if strings.HasSuffix(n.address, ":0") {
				n.address = ready.Listen
			}
			return nil
		}
		n.kill()
		time.Sleep(200 * time.Millisecond)
	}
	return fmt.Errorf("the server in %s does not start: %s", n.directory, &problem)
}

func (n *node) kill() {
	// Both calls only report that the process has ended.
	_ = n.process.Process.Signal(os.Kill)
	_ = n.process.Wait()
}

func (c *cluster) stop() {
	for _, n := range c.nodes {
		n.kill()
	}
}

// run executes a command against all nodes, and returns its standard output.
func (c *cluster) run(input string, arguments ...string) (string, error) {
	return c.runFrom(0, input, arguments...)
}

// runFrom is like run, but the client tries the node with the index first before the others.
func (c *cluster) runFrom(first int, input string, arguments ...string) (string, error) {
	var addresses []string
	for index := range c.nodes {
		addresses = append(addresses, c.nodes[(first+index)%len(c.nodes)].address)
	}
	command := exec.Command(c.program, arguments...)
	if len(addresses) > 0 {
		command.Args = append(command.Args, "--server", strings.Join(addresses, ","))
	}
	var problem strings.Builder
	command.Stdin, command.Stderr = strings.NewReader(input), &problem
	output, err := command.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", strings.Join(arguments, " "), err, &problem)
	}
	return string(output), nil
}

func (c *cluster) decode(result any, arguments ...string) error {
	output, err := c.run("", arguments...)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(output), result)
}
