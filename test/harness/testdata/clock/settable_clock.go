package main

import (
	"os"
	"strconv"
	"sync/atomic"
	"time"
)

// settable_clock.s uses these variables.
var (
	wallOffset      int64 // seconds
	originalGettime uintptr
)

// interceptGettime makes the Go runtime add wallOffset to every reading of the system time.
func interceptGettime()

func init() {
	file := os.Getenv("WAYBILL_TEST_CLOCK")
	if file == "" {
		return
	}
	read := func() {
		text, _ := os.ReadFile(file)
		if seconds, err := strconv.ParseInt(string(text), 10, 64); err == nil {
			atomic.StoreInt64(&wallOffset, seconds)
		}
	}
	read()
	interceptGettime()
	go func() {
		for range time.Tick(50 * time.Millisecond) {
			read()
		}
	}()
}
