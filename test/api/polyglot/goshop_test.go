//go:build integration

package polyglot_test

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
)

// goShopEnv makes the test binary the "worker" or the "producer" of the application of deployment_test.go.
const goShopEnv = "WAYBILL_TEST_GO_SHOP"

type orderV1 struct {
	Key  string `json:"key"`
	Item struct {
		Number int `json:"number"`
	} `json:"item"`
}

func (o orderV1) String() string { return fmt.Sprintf("%s %d - -", o.Key, o.Item.Number) }

func parseOrderV1(line string) (o orderV1, err error) {
	_, err = fmt.Sscan(line, &o.Key, &o.Item.Number)
	return o, err
}

type orderV2 struct {
	Key  string `json:"key"`
	Item struct {
		Number int    `json:"number"`
		Color  string `json:"color,omitzero"`
	} `json:"item"`
	Locale string `json:"locale,omitzero"`
}

func (o orderV2) String() string {
	return fmt.Sprintf("%s %d %s %s", o.Key, o.Item.Number, cmp.Or(o.Locale, "-"), cmp.Or(o.Item.Color, "-"))
}

func parseOrderV2(line string) (o orderV2, err error) {
	_, err = fmt.Sscan(line, &o.Key, &o.Item.Number, &o.Locale, &o.Item.Color)
	o.Locale, o.Item.Color = strings.Trim(o.Locale, "-"), strings.Trim(o.Item.Color, "-")
	return o, err
}

func goShopMain() int {
	var err error
	if ctx := context.Background(); os.Getenv("VERSION") == "1" {
		err = runGoShop(ctx, parseOrderV1, client.GroupField("key"), client.MaxRetries(1), client.Timeout(10*time.Minute))
	} else {
		err = runGoShop(ctx, parseOrderV2, client.GroupField("key"), client.MaxRetries(5))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

func runGoShop[A any](ctx context.Context, parse func(string) (A, error), options ...client.QueueOption) error {
	shop := app.New("shop")
	charge := app.NewJob[A](shop, "charge", options...)
	pack := app.NewStage[A](shop, "pack", options...)
	charge.Work(recordOrder)
	pack.Work(recordOrder)
	if os.Getenv(goShopEnv) == "worker" {
		return shop.Run(ctx)
	}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		order, err := parse(lines.Text())
		if err != nil {
			return err
		}
		if execution, _, _ := strings.Cut(lines.Text(), "/"); execution == "job" {
			_, err = charge.Enqueue(ctx, order)
		} else {
			_, err = pack.Enqueue(ctx, execution, order)
		}
		if err != nil {
			return err
		}
		fmt.Fprintln(os.Stdout, "stored")
	}
	return lines.Err()
}

func recordOrder[A any](ctx context.Context, order A) error {
	return appendToJournal(order, app.Delivery(ctx).Attempt)
}

func appendToJournal(fields ...any) error {
	journal, err := os.OpenFile(os.Getenv("JOURNAL"), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(journal, fields...)
	return errors.Join(err, journal.Close())
}
