// Starts the programs that the tests compare: the server, Pyralog's witness and litewitness.
package judge

import (
	"bufio"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/torchwood"
	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"
)

var (
	pyralog = os.Getenv("PYRALOG")
	network = os.Getenv("PYRALOG_NETWORK")
	tools   = os.Getenv("JUDGE_TOOLS")
)

type witness struct {
	url      string
	verifier *torchwood.CosignatureVerifier
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// enter makes an empty directory the working directory and the home directory.
func enter(t *testing.T) {
	directory := t.TempDir()
	t.Chdir(directory)
	t.Setenv("HOME", directory)
}

func run(t *testing.T, input, program string, arguments ...string) string {
	t.Helper()
	var errors strings.Builder
	command := exec.Command(program, arguments...)
	command.Stdin, command.Stderr = strings.NewReader(input), &errors
	output, err := command.Output()
	if err != nil {
		t.Fatalf("%v: %v\n%s", arguments, err, &errors)
	}
	return string(output)
}

func start(t *testing.T, program string, arguments ...string) *bufio.Reader {
	command := exec.Command(program, arguments...)
	output := must(command.StdoutPipe())
	check(command.Start())
	t.Cleanup(func() {
		_ = command.Process.Kill()
		_ = command.Wait()
	})
	return bufio.NewReader(output)
}

// listen starts one of Pyralog's services, and returns its address.
func listen(t *testing.T, program string, arguments ...string) string {
	var ready struct{ Listen string }
	check(json.NewDecoder(start(t, program, append(arguments, "--listen", "127.0.0.1:0")...)).Decode(&ready))
	return ready.Listen
}

func startWitness(t *testing.T, publisher string) witness {
	const name = "pyralog.example"
	printed := run(t, "", network, "witness", "init", "witness", "--name", name)
	fields := strings.SplitN(strings.TrimSpace(string(must(os.ReadFile("witness/key")))), "+", 5)
	key := ed25519.NewKeyFromSeed(must(base64.StdEncoding.DecodeString(fields[4]))[1:])
	verifier := must(torchwood.NewCosignatureSigner(name, key)).Verifier()
	if printed != verifier.String()+"\n" {
		t.Fatalf("the public key is %s, expected %s", printed, verifier)
	}
	return witness{"http://" + listen(t, network, "witness", "serve", "witness", "--publisher", publisher), verifier}
}

func startLitewitness(t *testing.T, publisher string) witness {
	const name = "litewitness.example"
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	keyring := agent.NewKeyring()
	check(keyring.Add(agent.AddedKey{PrivateKey: key}))
	socket := must(net.Listen("unix", "agent.sock"))
	t.Cleanup(func() { _ = socket.Close() })
	go func() {
		if connection, err := socket.Accept(); err == nil {
			_ = agent.ServeAgent(keyring, connection)
		}
	}()

	origin, _, _ := strings.Cut(publisher, "+")
	run(t, "", filepath.Join(tools, "witnessctl"), "add-log", "-origin", origin)
	run(t, "", filepath.Join(tools, "witnessctl"), "add-key", "-origin", origin, "-key", publisher)
	// litewitness does not report the port that it has chosen.
	free := must(net.Listen("tcp", "127.0.0.1:0"))
	address := free.Addr().String()
	check(free.Close())
	fingerprint := ssh.FingerprintSHA256(must(ssh.NewPublicKey(key.Public())))
	start(t, filepath.Join(tools, "litewitness"), "-name", name, "-ssh-agent", "agent.sock", "-key", fingerprint, "-listen", address)
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if response, err := http.Get("http://" + address); err == nil {
			check(response.Body.Close())
			return witness{"http://" + address, must(torchwood.NewCosignatureSigner(name, key)).Verifier()}
		}
	}
	panic("litewitness did not start")
}
