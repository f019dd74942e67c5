//go:build !linux

package waybilltest

import "syscall"

func processAttributes() *syscall.SysProcAttr { return nil }
