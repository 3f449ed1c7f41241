// This file gives a new node its data directory, by creating the cluster or by joining it.
//
// The published join token doubles as the record that the cluster exists. The founder creates a cluster only while
// there is no token, so a founder that has lost its volume joins like any other node.

package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

// tokenStore is a place that all nodes can read and write. An empty token means that none was published.
type tokenStore interface {
	load(ctx context.Context) (string, error)
	save(ctx context.Context, token string) error
}

type tokenFile string

func (f tokenFile) load(context.Context) (string, error) {
	token, err := os.ReadFile(string(f))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return strings.TrimSpace(string(token)), err
}

func (f tokenFile) save(_ context.Context, token string) error {
	return writeAtomically(string(f), []byte(token), 0o600)
}

type tokenSecret struct {
	api  API
	name string
}

func (s tokenSecret) load(ctx context.Context) (string, error) {
	var secret struct{ Data map[string][]byte }
	err := read(ctx, s.api.request(http.MethodGet, secrets, s.name), &secret)
	return strings.TrimSpace(string(secret.Data["token"])), err
}

func (s tokenSecret) save(ctx context.Context, token string) error {
	return s.api.write(ctx, http.MethodPatch, secrets, s.name, object{"data": object{"token": []byte(token)}})
}

type preparation struct {
	directory string
	isFounder bool
	tokens    tokenStore
	passwords string
	// accounts has the name and the grants of each account of a new cluster. The first one is an administrator.
	accounts [][]string
}

// prepare parses the options and prepares the data directory. If a command follows the options, it replaces this process.
func prepare(ctx context.Context, args []string) error {
	p := preparation{directory: os.Getenv("PYRALOG__SERVER__DATA_DIR")}
	flags := flag.NewFlagSet("prepare [OPTIONS] [COMMAND...]", flag.ExitOnError)
	founder := flags.String("founder", "", "`name` of the node that creates the cluster")
	file := flags.String("token-file", "", "shared `file` for the join token")
	secret := flags.String("token-secret", "", "`name` of a Kubernetes Secret for the join token")
	flags.StringVar(&p.passwords, "passwords", "", "`directory` with a password file for each account")
	flags.Func("account", "`name and grants` of an account of a new cluster (repeatable)", func(text string) error {
		if p.accounts = append(p.accounts, strings.Fields(text)); strings.TrimSpace(text) == "" {
			return errors.New("an account needs a name")
		}
		return nil
	})
	if err := flags.Parse(args); err != nil {
		return err
	}
	if p.directory == "" || *founder == "" || (*file == "") == (*secret == "") {
		return errors.New("set PYRALOG__SERVER__DATA_DIR, --founder, and either --token-file or --token-secret")
	}
	p.directory = filepath.Clean(p.directory)
	p.isFounder, p.tokens = *founder == os.Getenv("PYRALOG__SERVER__NODE_NAME"), tokenFile(*file)
	if *secret != "" {
		api, err := connectAPI()
		if err != nil {
			return err
		}
		p.tokens = tokenSecret{api, *secret}
	}
	if err := retry(ctx, func() error { return p.attempt(ctx) }); err != nil || flags.NArg() == 0 {
		return err
	}
	program, err := exec.LookPath(flags.Arg(0))
	if err != nil {
		return err
	}
	return syscall.Exec(program, flags.Args(), os.Environ())
}

// attempt builds the data directory under another name and renames it, so an existing one is always complete.
func (p preparation) attempt(ctx context.Context) error {
	if _, err := os.Stat(p.directory); err == nil {
		return p.publishToken(ctx)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	token, err := p.tokens.load(ctx)
	if err != nil {
		return err
	}
	staging := p.directory + ".new"
	if err := os.RemoveAll(staging); err != nil {
		return err
	}
	switch {
	case token != "":
		err = join(ctx, staging, token)
	case p.isFounder:
		err = p.found(ctx, staging)
	default:
		err = errors.New("the first node has not published the join token")
	}
	if err != nil {
		return err
	}
	if err := renameDurably(staging, p.directory); err != nil {
		return err
	}
	log.Print("prepared ", p.directory)
	return p.publishToken(ctx)
}

// publishToken makes the founder's token available if none is. Other nodes start without access to the token store.
func (p preparation) publishToken(ctx context.Context) error {
	if !p.isFounder {
		return nil
	}
	if token, err := p.tokens.load(ctx); err != nil || token != "" {
		return err
	}
	var stored struct{ Token string }
	if err := pyralog(ctx, &stored, "cluster", "token"); err != nil {
		return err
	}
	return p.tokens.save(ctx, stored.Token)
}

func join(ctx context.Context, directory, token string) error {
	cmd := command(ctx, "cluster", "join", "--data-dir", directory)
	cmd.Env = append(os.Environ(), "PYRALOG_JOIN_TOKEN="+token)
	if err := decodeOutput(cmd, nil); err != nil {
		return fmt.Errorf("a join token is published, so this node must join the existing cluster: %w", err)
	}
	return nil
}

// found creates the cluster and its accounts. The server listens only on loopback until the accounts exist.
func (p preparation) found(ctx context.Context, directory string) error {
	if err := pyralog(ctx, nil, "cluster", "init", "--data-dir", directory); err != nil || len(p.accounts) == 0 {
		return err
	}
	const address = "127.0.0.1:7400"
	server := command(ctx, "serve", "--data-dir", directory, "--listen", address, "--set", "server.advertised=",
		"--http", "off", "--kafka", "off", "--redis", "off")
	server.Stderr = os.Stderr
	output, err := server.StdoutPipe()
	if err != nil {
		return err
	}
	if err := server.Start(); err != nil {
		return err
	}
	if _, err := bufio.NewReader(output).ReadString('\n'); err != nil {
		return errors.Join(errors.New("the server has not started"), server.Wait())
	}
	return errors.Join(p.addAccounts(ctx, address), server.Process.Signal(syscall.SIGTERM), server.Wait())
}

func (p preparation) addAccounts(ctx context.Context, address string) error {
	// The certificate need not be valid for loopback. Without a home directory, the command saves no login.
	environment := append(os.Environ(), "PYRALOG__CLIENT__SERVERS="+address, "PYRALOG__CLIENT__CA=", "HOME=")
	for index, account := range p.accounts {
		password, err := os.ReadFile(filepath.Join(p.passwords, account[0]))
		if err != nil {
			return err
		}
		add := command(ctx, append([]string{"user", "add", "--password-stdin"}, account...)...)
		add.Env, add.Stdin = environment, bytes.NewReader(password)
		if err := decodeOutput(add, nil); err != nil {
			return err
		}
		if index == 0 {
			line := strings.TrimRight(string(password), "\r\n")
			environment = append(environment, "PYRALOG_USER="+account[0], "PYRALOG_PASSWORD="+line)
		}
	}
	return nil
}
