// Package pyralog is a client for Pyralog's query servers. It produces and consumes records, runs queries and
// transactions, and verifies receipts. Start with [Connect].
package pyralog

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/coder/websocket"
)

// The backoff doubles between these delays, which are short compared with a leader failover.
const (
	backoffMin = 50 * time.Millisecond
	backoffMax = time.Second
)

// Config has the addresses, the login and the timeouts of a [Client]. Only URLs is required.
type Config struct {
	// URLs are the query servers, in the form ws://HOST:PORT/rpc, or wss:// for TLS.
	URLs           []string
	User, Password string
	// Token replaces the user and the password.
	Token string
	// TLS replaces the default settings, which trust the system's certificate authorities.
	TLS *tls.Config
	// Timeout limits the wait for one response, and the time in which retries start. The default is 60 seconds.
	Timeout time.Duration
	// HeartbeatTimeout is the time after which a server that responds to no ping counts as failed. The default is 15 seconds.
	HeartbeatTimeout time.Duration
}

// Client is a connection to one of several query servers, which fails over to the others. It is safe for concurrent use.
type Client struct {
	config  Config
	options websocket.DialOptions
	ctx     context.Context // Ends when the client is closed.
	close   context.CancelCauseFunc
	nextURL int // Belongs to the one failover in progress.

	mutex   sync.Mutex
	current *failover
}

// failover is one pass over the addresses, whose outcome all waiting calls share.
type failover struct {
	done       chan struct{}
	connection *connection
	err        error
}

// Connect tries each address once, in order. The client outlives ctx.
func Connect(ctx context.Context, config Config) (*Client, error) {
	isInvalid := func(address string) bool {
		parsed, err := url.Parse(address)
		return err != nil || parsed.User != nil || parsed.Scheme != "ws" && parsed.Scheme != "wss"
	}
	if len(config.URLs) == 0 || slices.ContainsFunc(config.URLs, isInvalid) {
		return nil, errorf(Invalid, "expected addresses of the form ws://HOST:PORT/rpc or wss://HOST:PORT/rpc")
	}
	if config.Timeout < 0 || config.HeartbeatTimeout < 0 {
		return nil, errorf(Invalid, "a timeout is negative")
	}
	config.URLs = slices.Clone(config.URLs)
	config.Timeout = cmp.Or(config.Timeout, 60*time.Second)
	config.HeartbeatTimeout = cmp.Or(config.HeartbeatTimeout, 15*time.Second)
	header := http.Header{}
	if config.Token != "" {
		header.Set("Authorization", "Bearer "+config.Token)
	} else if config.User != "" {
		header.Set("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(config.User+":"+config.Password)))
	}
	// The idle timeout releases the socket of a refused upgrade.
	transport := &http.Transport{TLSClientConfig: config.TLS, IdleConnTimeout: backoffMax}
	c := &Client{config: config, options: websocket.DialOptions{HTTPHeader: header, HTTPClient: &http.Client{Transport: transport}}}
	c.ctx, c.close = context.WithCancelCause(context.Background())
	if _, err := c.connect(ctx); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// Close fails the calls in progress, rolls back transactions, and leaves groups without a commit.
func (c *Client) Close() { c.close(errors.New("the client is closed")) }

// connect returns the open connection, or tries each address once.
func (c *Client) connect(ctx context.Context) (*connection, error) {
	c.mutex.Lock()
	if c.current == nil || c.current.hasFailed() {
		started := &failover{done: make(chan struct{})}
		c.current = started
		go func() {
			defer close(started.done)
			started.connection, started.err = c.failOver()
		}()
	}
	current := c.current
	c.mutex.Unlock()
	select {
	case <-current.done:
		return current.connection, current.err
	case <-ctx.Done():
		return nil, errorf(Unavailable, "%w", ctx.Err())
	}
}

func (f *failover) hasFailed() bool {
	select {
	case <-f.done:
		return f.err != nil || f.connection.ctx.Err() != nil
	default:
		return false
	}
}

func (c *Client) failOver() (*connection, error) {
	var failures []string
	for range c.config.URLs {
		if c.ctx.Err() != nil {
			return nil, errorf(Failed, "%v", context.Cause(c.ctx))
		}
		address := c.config.URLs[c.nextURL]
		c.nextURL = (c.nextURL + 1) % len(c.config.URLs)
		connection, err := dial(c.ctx, address, &c.options, c.config)
		if KindOf(err) != Unavailable {
			return connection, err
		}
		failure := err.(*Error).Message
		if !strings.Contains(address, "/rpc") {
			failure += " (the address lacks the path /rpc)"
		}
		failures = append(failures, failure)
	}
	return nil, errorf(Unavailable, "cannot connect to a query server: %s", strings.Join(failures, "; "))
}

// withConnection runs attempt with any query server, and retries while that is safe.
func (c *Client) withConnection(ctx context.Context, attempt func(*connection) error) error {
	var used *connection
	var since time.Time
	return c.retry(ctx, Unavailable, func() error {
		connection, err := c.connect(ctx)
		if err != nil {
			return err
		}
		if connection != used {
			used, since = connection, time.Now()
		}
		err = attempt(connection)
		// A query server that is cut off from the cluster still responds to pings.
		if KindOf(err) == Unavailable && ctx.Err() == nil && time.Since(since) > c.config.Timeout/2 && len(c.config.URLs) > 1 {
			connection.close(errors.New("the server stays unavailable"))
		}
		return err
	})
}

func (c *Client) call(ctx context.Context, r request) error {
	return c.withConnection(ctx, func(connection *connection) error {
		_, err := connection.call(ctx, r)
		return err
	})
}

// retry repeats attempt with a backoff while it fails with kind, until the timeout has passed since the first failure.
func (c *Client) retry(ctx context.Context, kind Kind, attempt func() error) error {
	err := attempt()
	deadline := time.Now().Add(c.config.Timeout)
	for backoff := backoffMin; KindOf(err) == kind && time.Now().Before(deadline); backoff = min(2*backoff, backoffMax) {
		select {
		case <-time.After(backoff/2 + rand.N(backoff)):
			err = attempt()
		case <-ctx.Done():
			return errorf(kind, "%w, after %v", ctx.Err(), err)
		}
	}
	return err
}

// withoutZeros removes the parameters that have their zero value, so that the server uses its defaults.
func withoutZeros(params object) object {
	for name, value := range params {
		switch value {
		case "", 0, false:
			delete(params, name)
		}
	}
	return params
}
