package judge

import (
	"bytes"
	"crypto/mlkem"
	"encoding/base64"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun/tuntest"
)

// The namespace is private, so fixed ports are free.
const settings = `key = "own.key"
listen = "127.0.0.1:51820"
address = "10.77.0.1/24"
renew_seconds = 2
[peers.go]
key = "go.pub"
allowed_ips = ["10.77.0.2"]
`

const (
	// A working tunnel responds within this time, even if WireGuard must repeat a handshake.
	patience = 20 * time.Second
	// A blocked tunnel must stay unresponsive for this long.
	silence = time.Second
)

// peer is a wireguard-go device that is connected to `pyralog network tunnel`.
type peer struct {
	session
	*host
	device   *device.Device
	packets  *tuntest.ChannelTUN
	nextLine func() string
}

func decodeKey(text []byte) []byte {
	_, encoded, _ := strings.Cut(strings.TrimSpace(string(text)), ":")
	return must(base64.StdEncoding.DecodeString(encoded))
}

func startPeer(t *testing.T, moreSettings string) *peer {
	s := newSession(t)
	p := &peer{session: s, packets: tuntest.NewChannelTUN()}
	p.host = newHost(decodeKey(must(s.command("PYRALOG_NETWORK", "tunnel key own.key").Output())))
	seed := decodeKey(must(os.ReadFile(s.directory + "/own.key")))[32:]
	if !bytes.Equal(must(mlkem.NewDecapsulationKey768(seed)).EncapsulationKey().Bytes(), p.peer[32:]) {
		t.Fatal("the two implementations of ML-KEM derive different keys from one seed")
	}
	public := "pyralog-tunnel-public:" + base64.StdEncoding.EncodeToString(p.public())
	must(0, os.WriteFile(s.directory+"/go.pub", []byte(public), 0o600))
	must(0, os.WriteFile(s.directory+"/settings", []byte(settings+moreSettings), 0o600))
	p.device = device.NewDevice(p.packets.TUN(), conn.NewDefaultBind(), device.NewLogger(device.LogLevelSilent, ""))
	t.Cleanup(p.device.Close)
	must(0, p.device.IpcSet(fmt.Sprintf("private_key=%x\nlisten_port=51821\n", p.wireguard.Bytes())))
	must(0, p.device.Up())
	p.nextLine = s.start("PYRALOG_NETWORK", "tunnel run settings")
	p.expectLine("pyralog0 is waiting for keys")
	return p
}

// install discards the sessions of wireguard-go, so that the next packet needs a handshake with this key.
func (p *peer) install(key []byte) {
	format := "replace_peers=true\npublic_key=%x\npreshared_key=%x\nendpoint=127.0.0.1:51820\nallowed_ip=10.77.0.1/32\n"
	must(0, p.device.IpcSet(fmt.Sprintf(format, []byte(p.peer[:32]), key)))
}

func (p *peer) expectLine(expected string) {
	p.Helper()
	if line := p.nextLine(); line != expected {
		p.Fatalf("expected %q, but the tunnel printed %q", expected, line)
	}
}

// receives sends pings, and returns whether wireguard-go gets any packet within the time.
func (p *peer) receives(limit time.Duration) bool {
	for deadline := time.Now().Add(limit); time.Now().Before(deadline); {
		p.packets.Outbound <- echoRequest()
		select {
		case <-p.packets.Inbound:
			return true
		case <-time.After(100 * time.Millisecond):
		}
	}
	return false
}

// echoRequest returns a ping for the kernel behind the tunnel, with valid checksums.
func echoRequest() []byte {
	source, destination := netip.MustParseAddr("10.77.0.2").As4(), netip.MustParseAddr("10.77.0.1").As4()
	packet := []byte{0x45, 0, 0, 28, 0, 0, 0, 0, 64, 1, 0x66, 0x45}
	return append(append(append(packet, source[:]...), destination[:]...), 8, 0, 0xf7, 0xff, 0, 0, 0, 0)
}

func (p *peer) expectTraffic(when string) {
	p.Helper()
	if !p.receives(patience) {
		p.Fatalf("no traffic flows %s", when)
	}
	// Responses to earlier pings must not count in the next check.
	for {
		select {
		case <-p.packets.Inbound:
		case <-time.After(200 * time.Millisecond):
			return
		}
	}
}

func (p *peer) expectBlocked(when string) {
	p.Helper()
	outgoing := must(net.Dial("udp", "10.77.0.2:9"))
	defer outgoing.Close()
	must(outgoing.Write([]byte("a packet in the other direction")))
	if p.receives(silence) {
		p.Fatalf("traffic flows %s", when)
	}
}

func TestTrafficFlowsOnlyWithAFreshKey(t *testing.T) {
	p := startPeer(t, "")
	exchange := func(install func([]byte)) {
		connection := must(net.Dial("tcp", "127.0.0.1:51820"))
		defer connection.Close()
		p.initiate(connection, install)
	}
	p.install(make([]byte, 32))
	p.expectBlocked("before the first exchange")
	var first []byte
	exchange(func(key []byte) { first = key; p.install(key) })
	p.expectLine("go is up")
	p.expectTraffic("with the first key")

	exchange(func([]byte) {})
	p.expectTraffic("in the running session after a renewal")
	p.install(first)
	p.expectBlocked("in a new session with the previous key")
	exchange(p.install)
	p.expectTraffic("with the renewed key")

	p.expectLine("go is down")
	p.expectBlocked("in the running session after its key has expired")
	p.install(make([]byte, 32))
	p.expectBlocked("without a preshared key after the expiry")
	exchange(p.install)
	p.expectLine("go is up")
	p.expectTraffic("after the recovery")
}

func TestPyralogInitiatesAndRenews(t *testing.T) {
	listener := must(net.Listen("tcp", "127.0.0.1:51821"))
	defer listener.Close()
	p := startPeer(t, `endpoint = "127.0.0.1:51821"`)
	for round := range 3 {
		connection := must(listener.Accept())
		defer connection.Close()
		p.respond(connection, p.install)
		// The tunnel installs the key after it has received the last tag.
		time.Sleep(500 * time.Millisecond)
		p.expectTraffic(fmt.Sprint("with key ", round))
	}
}
