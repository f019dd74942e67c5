// This program uses the SDK from outside the repository.
package main

import (
	"context"
	"fmt"

	"github.com/waybill-mq/waybill/pkg/client"
)

func main() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_, err := client.Connect(ctx, "nats://127.0.0.1:1", client.Name("example"))
	fmt.Println("canceled:", err != nil)
}
