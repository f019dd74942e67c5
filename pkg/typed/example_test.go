package typed_test

import (
	"context"
	"log"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/typed"
)

type Image struct {
	URL   string `json:"url"`
	Width int    `json:"width"`
}

// Declare names in a package that both publishers and workers import.
const Resize typed.Function[Image, string] = "images::resize"

func ExampleFunction() {
	ctx := context.Background()
	c, err := client.Connect(ctx, "nats://127.0.0.1:4222")
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	_, err = Resize.Handle(ctx, c, func(_ context.Context, image Image) (string, error) {
		return image.URL + "?resized", nil
	})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := Resize.Enqueue(ctx, c, "default", Image{URL: "cat.png", Width: 640}); err != nil {
		log.Fatal(err)
	}
}
