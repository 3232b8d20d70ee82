// Reads the key on each line of the input through valkey-go's cache, and prints its value.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"time"

	"github.com/valkey-io/valkey-go"
)

func main() {
	address := net.JoinHostPort(os.Args[1], os.Args[2])
	client, err := valkey.NewClient(valkey.ClientOption{InitAddress: []string{address}})
	if err != nil {
		log.Fatal(err)
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		get := client.B().Get().Key(lines.Text()).Cache()
		value, err := client.DoCache(context.Background(), get, time.Hour).ToString()
		if err != nil {
			value = err.Error()
		}
		fmt.Println(value)
	}
}
