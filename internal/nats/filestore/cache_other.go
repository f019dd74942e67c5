//go:build !linux

package filestore

import "os"

func dropCache(*os.File) {}
