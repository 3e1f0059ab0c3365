package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// serveWays is the worker for system calls and for Go's idioms.
func serveWays() error {
	calls := bufio.NewScanner(os.Stdin)
	for calls.Scan() {
		f := strings.Split(calls.Text(), "\t")
		family, name, _ := strings.Cut(f[0], "-")
		do := bySystemCall
		if family == "go" {
			do = byIdiom
		}
		if err := do(name, call{f[1], f[2], f[3]}); err != nil {
			fmt.Printf("%q\n", err)
		} else {
			fmt.Println("ok")
		}
	}
	return calls.Err()
}

func byIdiom(name string, c call) error {
	if name == "whole" || name == "write" {
		data, err := os.ReadFile(c.src)
		if err != nil {
			return err
		}
		return os.WriteFile(c.dst, data, 0o644)
	}
	flags := os.O_RDONLY
	if c.request != "" {
		flags = os.O_RDWR
	}
	if name == "deadline" {
		flags |= unix.O_NONBLOCK
	}
	in, err := os.OpenFile(c.src, flags, 0)
	if err != nil {
		return err
	}
	defer in.Close()
	if c.request != "" {
		if _, err := fmt.Fprintln(in, c.request); err != nil {
			return err
		}
	}
	out, err := os.Create(c.dst)
	if err != nil {
		return err
	}
	return errors.Join(goIdioms[name](in, out), out.Close())
}

var goIdioms = map[string]func(in, out *os.File) error{
	"lines": scanLines,
	"stream": func(in, out *os.File) error {
		_, err := io.Copy(out, in)
		return err
	},
	"pieces": func(in, out *os.File) error {
		data, err := io.ReadAll(in)
		for _, piece := range strings.SplitAfterN(string(data), " ", 2) {
			if err == nil {
				_, err = fmt.Fprint(out, piece)
			}
		}
		return err
	},
	"lines-on": func(in, out *os.File) error {
		fmt.Fprintln(out, "open")
		return scanLines(in, out)
	},
	"reread": func(in, out *os.File) error {
		fmt.Fprintln(out, "open")
		return untilFed(func() (int, error) {
			n, err := io.Copy(out, in)
			return int(n), err
		})
	},
	"deadline": func(in, out *os.File) error {
		fmt.Fprintln(out, "open")
		r := bufio.NewReader(in)
		for _, timeout := range waitTimes {
			if err := in.SetReadDeadline(time.Now().Add(timeout)); err != nil {
				return err
			}
			line, err := r.ReadString('\n')
			if errors.Is(err, os.ErrDeadlineExceeded) {
				line = "idle\n"
			} else if err != nil {
				return err
			}
			fmt.Fprint(out, line)
		}
		return nil
	},
}

func scanLines(in, out *os.File) error {
	s := bufio.NewScanner(in)
	for s.Scan() {
		fmt.Fprintln(out, s.Text())
		if s.Text() == "end" {
			break
		}
	}
	return s.Err()
}

// waitTimes are the timeouts for the first line, for one that does not come, and for the last.
var waitTimes = []time.Duration{10 * time.Minute, 200 * time.Millisecond, 10 * time.Minute}

// untilFed repeats a step until it has moved as many bytes as a feed gets.
func untilFed(step func() (int, error)) error {
	for left := len("first\nend\n"); left > 0; time.Sleep(20 * time.Millisecond) {
		n, err := uninterrupted(step)
		if err != nil {
			return err
		}
		left -= n
	}
	return nil
}
