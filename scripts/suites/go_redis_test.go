// Points the command tests of go-redis at one node of Moim. scripts/go-redis-suite compiles them with this file.
//
// The setup of go-redis itself is left out, because it connects to fixed ports and deletes the data there.
package redis_test

import (
	"bytes"
	"cmp"
	"context"
	"net"
	"os"
	"testing"
	"time"

	"github.com/bsm/ginkgo/v2"
	"github.com/bsm/gomega"
	"github.com/redis/go-redis/v9"
	"go/version"
)

const (
	RECluster          = false
	redisSecondaryPort = "0"
)

var ctx = context.Background()

func TestMoim(t *testing.T) {
	gomega.RegisterFailHandler(ginkgo.Fail)
	ginkgo.RunSpecs(t, "go-redis")
}

func redisOptions() *redis.Options {
	return &redis.Options{
		Addr: os.Getenv("MOIM_ADDRESS"), ReadTimeout: time.Minute, PoolSize: 10, MaxRetries: -1, ContextTimeoutEnabled: true,
	}
}

func reNewClient(protocol int, unstable bool) *redis.Client {
	options := redisOptions()
	options.Protocol, options.UnstableResp3 = protocol, unstable
	return redis.NewClient(options)
}

func newUniversalSubject(client *redis.Client) (redis.UniversalClient, func() error) {
	return client, client.Close
}

// Go's own versions have the same form as those of Redis.
func compareVersion(other string) int {
	return version.Compare("go"+os.Getenv("REDIS_VERSION"), "go"+other)
}

func redisVersionAtLeast(first string) bool { return compareVersion(first) >= 0 }

func SkipBeforeRedisVersion(first, why string) {
	if compareVersion(first) < 0 {
		ginkgo.Skip(why)
	}
}

func SkipAfterRedisVersion(last, why string) {
	if compareVersion(last) > 0 {
		ginkgo.Skip(why)
	}
}

// Moim has tracking, so its tests must not be skipped.
func skipIfClientTrackingUnavailable(context.Context, *redis.Client) {}

func isFullDuplexSubject() bool { return false }

// Only the tests of the search module call this.
func WaitForIndexing(*redis.Client, string) {}

func bigVal() []byte { return bytes.Repeat([]byte("v"), 128<<10) }

// A connection on which every read and write fails.
type badConn struct {
	net.TCPConn
	readErr, writeErr error
}

type brokenError struct{}

func (brokenError) Error() string   { return "bad connection" }
func (brokenError) Timeout() bool   { return true }
func (brokenError) Temporary() bool { return false }

func (c *badConn) Read([]byte) (int, error)       { return 0, cmp.Or[error](c.readErr, brokenError{}) }
func (c *badConn) Write([]byte) (int, error)      { return 0, cmp.Or[error](c.writeErr, brokenError{}) }
func (*badConn) SetReadDeadline(time.Time) error  { return nil }
func (*badConn) SetWriteDeadline(time.Time) error { return nil }
