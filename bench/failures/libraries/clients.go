// The clients of go-redis. `__init__.py` describes the arguments and the output.
package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

func addresses(ports string) (all []string) {
	for _, port := range strings.Split(ports, ",") {
		all = append(all, "127.0.0.1:"+port)
	}
	return all
}

func send(name string, client redis.Cmdable, number int) {
	fmt.Println("sent", name, number, time.Now().UnixMilli())
	failure := ""
	key := fmt.Sprintf("%s:%d", name, number%30)
	if err := client.RPush(context.Background(), key, number).Err(); err != nil {
		failure = err.Error()
	}
	fmt.Println("ended", name, number, time.Now().UnixMilli(), failure)
}

func main() {
	// Zero selects the library's default.
	var timeout, reloadInterval time.Duration
	sentinel := redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: addresses(os.Args[3])}
	if os.Args[1] == "tuned" {
		timeout = 500 * time.Millisecond
		reloadInterval = time.Second
		sentinel.ReadTimeout = timeout
		sentinel.DialerRetries = 1
		sentinel.Dialer = (&net.Dialer{Timeout: 200 * time.Millisecond}).DialContext
	}
	clients := map[string]redis.Cmdable{
		"go-redis/plain": redis.NewClient(&redis.Options{
			Addr: addresses(os.Args[2])[0], DialTimeout: timeout, ReadTimeout: timeout,
		}),
		"go-redis/Sentinel": redis.NewFailoverClient(&sentinel),
		"go-redis/cluster": redis.NewClusterClient(&redis.ClusterOptions{
			Addrs: addresses(os.Args[4]), DialTimeout: timeout, ReadTimeout: timeout,
			ClusterStateReloadInterval: reloadInterval,
		}),
	}
	for number := 0; ; number++ {
		for name, client := range clients {
			go send(name, client, number)
		}
		time.Sleep(200 * time.Millisecond)
	}
}
