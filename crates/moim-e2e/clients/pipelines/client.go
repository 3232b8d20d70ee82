// Sends each line of standard input as a pipeline of go-redis's cluster client. See tests/cluster_clients.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/redis/go-redis/v9"
)

func main() {
	options := &redis.ClusterOptions{ClientName: "go-redis"}
	for _, port := range os.Args[1:] {
		options.Addrs = append(options.Addrs, "127.0.0.1:"+port)
	}
	cluster, ctx := redis.NewClusterClient(options), context.Background()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		pipeline := cluster.Pipeline()
		var commands []*redis.Cmd
		for _, command := range strings.Split(lines.Text(), "\t") {
			var words []any
			for _, word := range strings.Fields(command) {
				words = append(words, word)
			}
			commands = append(commands, pipeline.Do(ctx, words...))
		}
		// Each command holds its own error.
		_, _ = pipeline.Exec(ctx)
		var replies []string
		for _, command := range commands {
			if err := command.Err(); err != nil {
				replies = append(replies, "!"+strings.Join(strings.Fields(err.Error()), " "))
			} else {
				replies = append(replies, fmt.Sprint(command.Val()))
			}
		}
		fmt.Println(strings.Join(replies, "\t"))
	}
}
