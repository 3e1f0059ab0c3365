package shim

import (
	"errors"
	"io"
	"os"
)

// ProgramPath is where a sandbox with Brief.OwnProgram has the shim's program.
const ProgramPath = "/run/dc/dc-shim"

// copyProgram puts this program into the new root. A bind mount would fail if the file has been replaced, and would be
// of no use if only root may run it.
func copyProgram() error {
	from, err := os.Open("/proc/self/exe")
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := os.OpenFile(root+ProgramPath, os.O_WRONLY|os.O_CREATE, 0o755)
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	return errors.Join(err, to.Close())
}
