package shim

import (
	"errors"
	"io"
	"os"
)

// ProgramPath is where a sandbox with Brief.OwnProgram has the shim's program.
const ProgramPath = "/run/dc/dc-shim"

// openPrograms opens what is to be copied, by its path in the sandbox, before a mount can hide it.
func (b *builder) openPrograms(s *shim) map[string]*os.File {
	files := map[string]*os.File{}
	open := func(inside, program string) {
		b.do("open", program, func() (err error) { files[inside], err = os.Open(program); return err })
	}
	if s.OwnProgram {
		open(ProgramPath, "/proc/self/exe")
	}
	for inside, program := range s.Programs {
		open(inside, program)
	}
	return files
}

// copyProgram puts a program into the new root. A bind mount would fail if the file has been replaced, and would be
// of no use if only root may run it.
func copyProgram(from *os.File, inside string) error {
	defer from.Close()
	to, err := os.OpenFile(root+inside, os.O_WRONLY|os.O_CREATE, 0o755)
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	return errors.Join(err, to.Close())
}
