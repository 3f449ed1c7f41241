package judge

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"io"
	"net"
	"os"
	"testing"
)

// With only this group, a completed handshake shows that the peer implements it.
var hybridOnly = []tls.CurveID{tls.X25519MLKEM768}

func TestHybridTLSInBothDirections(t *testing.T) {
	s := newSession(t)
	must(s.command("PYRALOG", "tls init --data-dir data").Output())
	flags := " --listen 127.0.0.1:0 --http off --kafka off --redis off --shards 1 --set server.pin=false"
	var ready struct{ Listen string }
	must(0, json.Unmarshal([]byte(s.start("PYRALOG", "serve --json --data-dir data"+flags)()), &ready))
	files := s.directory + "/data/tls/"
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(files + "ca.pem")))
	client := &tls.Config{RootCAs: roots, CurvePreferences: hybridOnly}
	certificate := must(tls.LoadX509KeyPair(files+"server.pem", files+"server.key"))
	server := &tls.Config{Certificates: []tls.Certificate{certificate}, CurvePreferences: hybridOnly}

	direct := must(tls.Dial("tcp", ready.Listen, client))
	defer direct.Close()
	if group := direct.ConnectionState().CurveID; group != tls.X25519MLKEM768 {
		t.Fatalf("the server chose %v", group)
	}

	// A Go listener relays the command to the server, so a response has passed both handshakes.
	listener := must(tls.Listen("tcp", "127.0.0.1:0", server))
	defer listener.Close()
	groups := make(chan tls.CurveID, 1)
	go func() {
		incoming := must(listener.Accept()).(*tls.Conn)
		defer incoming.Close()
		must(0, incoming.Handshake())
		groups <- incoming.ConnectionState().CurveID
		relay(incoming, direct)
	}()
	must(s.command("PYRALOG", "log list --ca data/tls/ca.pem --server "+listener.Addr().String()).Output())
	if group := <-groups; group != tls.X25519MLKEM768 {
		t.Fatalf("the client chose %v", group)
	}
}

func relay(one, other net.Conn) {
	go io.Copy(one, other)
	io.Copy(other, one)
}
