// This file gives a new node its data directory, by creating the cluster or by joining it.
//
// A node with an empty volume joins if a token is published. The founder creates a cluster only if there is no token
// and no other evidence of a cluster, because a token can be erased while the cluster runs.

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
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// optionalTimeout limits a request whose failure is tolerated. It equals the timeout of the liveness probe.
const optionalTimeout = 5 * time.Second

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
	api       API
	// claims has the names of the volume claims of the first nodes, starting with the founder's.
	claims []string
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
	flags.Func("claim", "`name` of a node's volume claim, the founder's first (repeatable)", func(name string) error {
		p.claims = append(p.claims, name)
		return nil
	})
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
	if *secret != "" || len(p.claims) > 0 {
		api, err := connectAPI()
		if err != nil {
			return err
		}
		p.api = api
	}
	if *secret != "" {
		p.tokens = tokenSecret{p.api, *secret}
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
		return errors.Join(restoreKeyModes(p.directory), p.publishToken(ctx))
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
		if err = p.requireNoCluster(ctx); err == nil {
			err = p.found(ctx, staging)
		}
	default:
		err = errors.New("no node has published the join token")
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

// restoreKeyModes removes the group access that the kubelet adds for fsGroup, and that the server rejects on its keys.
func restoreKeyModes(directory string) error {
	for _, name := range []string{"cluster/key", "keys/node.ed25519"} {
		path := filepath.Join(directory, name)
		info, err := os.Stat(path)
		if err == nil && info.Mode()&0o070 != 0 {
			err = os.Chmod(path, info.Mode()&^0o070)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// requireNoCluster fails if the volume claims or a running node show that a cluster has existed.
func (p preparation) requireNoCluster(ctx context.Context) error {
	found := make([]metav1.ObjectMeta, len(p.claims))
	for index, name := range p.claims {
		var claim struct{ Metadata metav1.ObjectMeta }
		if err := read(ctx, p.api.request(http.MethodGet, claims, name), &claim); err != nil && !apierrors.IsNotFound(err) {
			return err
		}
		found[index] = claim.Metadata
	}
	evidence := evidenceInClaims(found)
	if evidence == "" {
		evidence = evidenceFromPeers(os.Getenv("PYRALOG__CLIENT__SERVERS"), os.Getenv("PYRALOG__HTTP__LISTEN"))
	}
	if evidence == "" {
		return nil
	}
	const advice = "publish the token that `pyralog cluster token` prints on another node"
	return fmt.Errorf("the join token is missing, but a cluster exists (%s): %s", evidence, advice)
}

// evidenceInClaims takes the founder's claim first, and a zero value for a missing claim. A StatefulSet creates the
// founder's claim before the others, so a newer one is a replacement. That also holds in a release without the operator.
func evidenceInClaims(found []metav1.ObjectMeta) string {
	for _, claim := range found {
		if id := claim.Annotations[clusterAnnotation]; id != "" {
			return fmt.Sprintf("the claim %s belongs to the cluster %s", claim.Name, id)
		}
		if claim.Name != "" && claim.CreationTimestamp.Before(&found[0].CreationTimestamp) {
			return fmt.Sprintf("the claim %s is older than %s", claim.Name, found[0].Name)
		}
	}
	return ""
}

// evidenceFromPeers looks for a running node. It uses HTTP, because a service mesh's proxy accepts any TCP connection.
func evidenceFromPeers(servers, httpAddress string) string {
	_, port, err := net.SplitHostPort(httpAddress)
	if err != nil {
		return ""
	}
	client := http.Client{Timeout: optionalTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	for server := range strings.SplitSeq(servers, ",") {
		host, _, err := net.SplitHostPort(server)
		if err != nil {
			continue
		}
		if response, err := client.Get("http://" + net.JoinHostPort(host, port) + "/healthz"); err == nil {
			response.Body.Close()
			if response.StatusCode == http.StatusOK {
				return host + " is running"
			}
		}
	}
	return ""
}

// publishToken publishes this node's token if none is published. Only the founder waits for access to the token store.
func (p preparation) publishToken(ctx context.Context) error {
	if p.isFounder {
		return p.saveMissingToken(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, optionalTimeout)
	defer cancel()
	if err := p.saveMissingToken(ctx); err != nil {
		log.Print("cannot check the published join token: ", err)
	}
	return nil
}

func (p preparation) saveMissingToken(ctx context.Context) error {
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
