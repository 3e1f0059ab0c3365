package main

import (
	"bufio"
	"errors"
	"io"
	"os"

	"github.com/ulikunitz/xz"
)

// xzProgram is what BuildKit runs for ADD of such an archive. It is this program on a node that has no other.
const xzProgram = "xz"

func provideXZ() error {
	return errors.Join(linkSelf(memoryDir+"/"+xzProgram), os.Setenv("PATH", os.Getenv("PATH")+":"+memoryDir))
}

func decompressXZ() error {
	r, err := xz.NewReader(bufio.NewReader(os.Stdin))
	if err == nil {
		_, err = io.Copy(os.Stdout, r)
	}
	return err
}
