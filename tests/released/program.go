package main

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// A program is a running driver. It reads one command at a time:
//
//	work N      write N steps
//	run         answer, then write steps with pauses until the next command comes
//	verify A B  read the data, which must have A steps of the first program and B of the second writer
//	close       close the data and exit
//
// It prints "@ack" after each step, and "@done NANOSECONDS" with its processor time after its start and each command.
// It prints "@wrong TEXT" for a wrong result. Other lines are kept for the report.
type program struct {
	ctx     context.Context // of its cell, which it does not outlive
	silence time.Duration
	process process
	conn    net.Conn
	lines   chan string // all but the acknowledgements; closed after the last
	acks    atomic.Int64

	cpu     time.Duration
	failure outcome // notRun while it is well
	output  []string
}

// A process is a driver on the host or in a task.
type process interface {
	// wait returns nil if it has ended with success.
	wait(ctx context.Context) error
	kill()
}

// keptLines is how many of a program's last lines the report shows.
const keptLines = 3

// connect waits until the driver has called, and has opened its data.
func (p *program) connect(listener *net.TCPListener) {
	ctx, cancel := context.WithTimeout(p.ctx, 2*p.silence)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	conn, err := listener.Accept()
	if err != nil {
		p.fail(hang, "it has not started")
		return
	}
	p.conn, p.lines = conn, make(chan string, 256)
	go p.receive()
	p.await()
}

func (p *program) receive() {
	defer close(p.lines)
	for lines := bufio.NewScanner(p.conn); lines.Scan(); {
		if lines.Text() == "@ack" {
			p.acks.Add(1)
		} else {
			p.lines <- lines.Text()
		}
	}
}

func (p *program) steps() int { return int(p.acks.Load()) }

func (p *program) verify(a, b int) { p.ask(fmt.Sprintf("verify %d %d", a, b)) }

func (p *program) ask(command string) {
	if p.failure != notRun {
		return
	}
	_, _ = fmt.Fprintln(p.conn, command) // if it has died, await finds its last words
	p.await()
}

// await waits for the end of a command. Slow steps are no hang as long as some are acknowledged.
func (p *program) await() {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	steps, heard := p.steps(), time.Now()
	for p.failure == notRun {
		select {
		case line, open := <-p.lines:
			word, rest, _ := strings.Cut(line, " ")
			switch {
			case !open:
				p.failure = died
			case word == "@done":
				nanoseconds, _ := strconv.ParseInt(rest, 10, 64)
				p.cpu = time.Duration(nanoseconds)
				return
			case word == "@wrong":
				p.fail(wrong, rest)
			default:
				p.note(line)
			}
		case <-tick.C:
			if p.steps() != steps {
				steps, heard = p.steps(), time.Now()
			} else if time.Since(heard) > p.silence {
				p.fail(hang, fmt.Sprintf("silent for %v after %d steps", p.silence, steps))
			}
		case <-p.ctx.Done():
			p.fail(hang, context.Cause(p.ctx).Error())
		}
	}
}

func (p *program) fail(how outcome, why string) {
	p.failure = how
	p.note(why)
}

func (p *program) note(line string) {
	p.output = append(p.output, line[:min(len(line), 200)])
	p.output = p.output[max(0, len(p.output)-keptLines):]
}

func (p *program) finish() part {
	p.ask("close")
	return p.end()
}

// end waits for the exit, and leaves no process behind.
func (p *program) end() part {
	ctx, cancel := context.WithTimeout(p.ctx, p.silence)
	defer cancel()
	if p.process != nil && (p.failure == notRun || p.failure == died) {
		err := p.process.wait(ctx)
		switch {
		case err != nil && ctx.Err() != nil:
			p.fail(hang, "it does not exit")
		case err != nil:
			p.fail(died, err.Error())
		}
	}
	if p.process != nil && p.failure != notRun {
		p.process.kill()
	}
	if p.conn != nil {
		_ = p.conn.Close()
		for range p.lines { // until receive has returned
		}
	}
	if p.failure == notRun {
		return part{Outcome: ok}
	}
	return part{p.failure, strings.Join(p.output, "; ")}
}
