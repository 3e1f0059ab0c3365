package ctl

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

type mapStatus struct {
	jobStatus
	Splits, Reducers, Backups int
}

// follow shows the progress of the job until it has ended, and explains a failure.
func (r *mapRun) follow(ctx context.Context, dir string) (s mapStatus, err error) {
	active := time.Now()
	err = untilEnd(ctx, dir, func() error {
		before := s.Succeeded
		if readStatus(dir+"/status", &s) != nil {
			return nil // the job outlasts a time without a leader, and the wait fails if the job is gone
		}
		if s.Running > 0 || s.Succeeded != before {
			active = time.Now()
		}
		r.out.explainIdle(dir, time.Since(active))
		// The plan and the publisher take no time, and would spoil the estimate.
		total := s.Splits + s.Reducers + s.Backups
		r.out.showProgress(min(total, max(0, s.Succeeded-1)), total, s.Running, s.Failed)
		return nil
	})
	if err == nil && !isEnd(s.Phase) {
		err = readStatus(dir+"/status", &s)
	}
	if r.out.progress.clear(); err != nil || s.Phase == "succeeded" {
		return s, err
	}
	text, err := os.ReadFile(dir + "/wait")
	if err != nil {
		return s, err
	}
	_, failures, _ := strings.Cut(string(text), "\n")
	fmt.Fprint(r.env.Stderr, "dcctl: ", cmp.Or(failures, "the job was stopped\n"))
	return s, exitError(exitJobFailed)
}

// report prints the standard error of the tasks, and then their outputs or a summary.
func (r *mapRun) report(dir string, s mapStatus, printing bool) error {
	if tasks, err := r.env.readTable(dir + "/ps"); err == nil {
		for _, row := range tasks.rows {
			if tasks.cell(row, "exit") == "0" {
				text, _ := os.ReadFile(dir + "/tasks/" + row[0] + "/stderr") // the result does not depend on it
				_, _ = r.env.Stderr.Write(text)
			}
		}
	}
	parts := cmp.Or(s.Reducers, s.Splits)
	if !printing && r.env.JSON {
		return json.NewEncoder(r.env.Stdout).Encode(struct {
			Job    string `json:"job"`
			Output string `json:"output"`
			Splits int    `json:"splits"`
			Parts  int    `json:"parts"`
		}{filepath.Base(dir), r.local(r.spec.Output), s.Splits, parts})
	}
	for n := 0; printing && n < parts; n++ {
		if err := r.printPart(n); errors.Is(err, syscall.EPIPE) {
			return exitReaderGone
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (r *mapRun) printPart(n int) error {
	f, err := os.Open(fmt.Sprintf("%s/output/part-%05d", r.scratch.path, n))
	if err != nil {
		return r.scratch.withName(err)
	}
	defer f.Close()
	if !r.env.JSON {
		_, err := io.Copy(r.env.Stdout, onlyReader{f})
		return err
	}
	in, out := bufio.NewReader(f), bufio.NewWriter(r.env.Stdout)
	for {
		line, err := in.ReadString('\n')
		if line == "" && err == io.EOF {
			return out.Flush()
		} else if err != nil && err != io.EOF {
			return err
		}
		if err := json.NewEncoder(out).Encode(struct {
			Part int    `json:"part"`
			Line string `json:"line"`
		}{n, strings.TrimSuffix(line, "\n")}); err != nil {
			return err
		}
	}
}
