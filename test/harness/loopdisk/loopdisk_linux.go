// Package loopdisk gives a test a file system of its own, which it can fill, freeze and remount. It needs Linux, root,
// loop devices and e2fsprogs.
package loopdisk

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

// Disk is an ext4 file system of 2 GiB on a loop device. Its image receives only the writes that the kernel has flushed.
type Disk struct {
	Dir string // the mount point

	t     testing.TB
	image string
}

// New mounts an empty file system until the test ends.
func New(t testing.TB) *Disk {
	t.Helper()
	d := &Disk{Dir: t.TempDir(), t: t, image: filepath.Join(t.TempDir(), "image")}
	Run(t, "mkfs.ext4", "-q", "-m", "0", d.image, "2G")
	d.Mount()
	t.Cleanup(func() { Run(t, "umount", "--lazy", d.Dir) })
	return d
}

// Run runs a command that manages file systems, and fails the test if the command fails.
func Run(t testing.TB, args ...string) {
	t.Helper()
	if output, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
		t.Fatalf("%q: %v: %s (this test needs Linux, root, loop devices and e2fsprogs)", args, err, output)
	}
}

// Mount mounts the file system again after the test has unmounted it.
func (d *Disk) Mount() { Run(d.t, "mount", "-o", "loop,commit=600,noauto_da_alloc", d.image, d.Dir) }

// Fill occupies all but spare bytes of the free space, until free is called.
func (d *Disk) Fill(spare int64) (free func()) {
	d.t.Helper()
	filler := filepath.Join(d.Dir, "filler")
	var stat syscall.Statfs_t
	d.must(syscall.Statfs(d.Dir, &stat))
	size := int64(stat.Bavail)*stat.Bsize - spare
	// If other writers take some of the space, fallocate fails and keeps the rest.
	output, err := exec.Command("env", "LC_ALL=C", "fallocate", "-l", strconv.FormatInt(size, 10), filler).CombinedOutput()
	if err != nil && !strings.Contains(string(output), "No space left") {
		d.t.Fatalf("fallocate: %v: %s", err, output)
	}
	return func() { d.must(os.Remove(filler)) }
}

// Freeze blocks every write until thaw is called. A blocked process cannot even be killed, so defer the call. The file
// system also thaws if the test binary exits.
func (d *Disk) Freeze() (thaw func()) {
	d.t.Helper()
	cmd := exec.Command("sh", "-c", `trap '' INT TERM HUP PIPE; fsfreeze -f "$1" || exit; echo; read -r _; fsfreeze -u "$1"`, "sh", d.Dir)
	cmd.Stderr = os.Stderr
	input, errIn := cmd.StdinPipe()
	output, errOut := cmd.StdoutPipe()
	d.must(errors.Join(errIn, errOut, cmd.Start()))
	if _, err := output.Read(make([]byte, 1)); err != nil {
		d.t.Fatalf("fsfreeze: %v", cmd.Wait())
	}
	return func() { d.must(errors.Join(input.Close(), cmd.Wait())) }
}

func (d *Disk) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}
