package shell

import (
	"errors"
	"io"
	"os"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"missingos/cmd/dc-ssh/internal/link"
)

// The server of OpenSSH 9.2 gives the same results.
func TestWithOpenSSHsClient(t *testing.T) {
	for _, c := range []struct{ name, script, want string }{
		{"status", `ssh task exit 7; echo $?`, "7\n"},
		{"streams", `ssh task 'echo a >/dev/stdout; echo b >&2' 2>err; echo -; cat err`, "a\n-\nb\n"},
		{"binary", `head -c 9000000 /dev/urandom >in; ssh task tee /dev/stderr <in 2>e | cmp - in; cmp e in`, ""},
		{"half close", `seq 3 | ssh task tac`, "3\n2\n1\n"},
		{"closed output", `seq 99 | ssh task 'exec >&- 2>&-; exit $(wc -l)'; echo $?`, "99\n"},
		{"unread input", `yes | ssh task head -1; echo $?`, "y\n0\n"},
		{"unread output", `ssh task yes | head -1`, "y\n"},
		{"settings", `ssh task 'umask; echo $0 ${PWD#$HOME}${SSH_TTY-none}'`, "0022\nbash none\n"},
		{"signals", `ssh task 'grep -cE "Sig(Ign|Blk):.*[08]0{7}$" /proc/self/status'`, "2\n"},
		{"descriptors", `ssh -tt task 'ls -l /proc/$$/fd >fds; grep -cE "ptmx|$SSH_TTY$" fds'`, "3\r\n"},
		{"variables", `ssh -o 'SetEnv LANG=C LC_X=x Y=y' task 'echo $LANG $LC_X $Y'`, "C x\n"},
		{"own variables", `ssh task 'echo $PORT_SSH $DC_SSH_GATEWAY_KEY.'`, ".\n"},
		{"login shell", `echo 'shopt -q login_shell && echo $0' | ssh task | tail -1`, "-bash\n"},
		{"unknown subsystem", `ssh -s task other; echo $?`, "255\n"},
		{"terminal", `TERM=vt52 ssh -tt task '[ $(tty) = $SSH_TTY ] && echo $TERM >&2' 2>err`, "vt52\r\n"},
		{"trailing output", `ssh -tt task seq 100000 | tr -d '\r' | cmp - <(seq 100000)`, ""},
		{"child with pipes", `ssh task '(while [ -e /proc/$$ ]; do :; done; echo a) & exit 3'; echo $?`, "a\n3\n"},
		{"child with terminal", `ssh -tt task 'trap "" HUP; cat <&1 & exit 3' 2>err; echo $?`, "3\n"},
		{"child that writes", `ssh -tt task 'trap "" HUP; yes & exit 3' >out 2>err; echo $?`, "3\n"},
		{"kill 0", `ssh -MNf task; ssh task kill -9 0; echo $?; ssh task echo a; ssh -O exit task`, "255\na\n"},
		{"shared", `ssh -MNf task; ssh task seq 999999 | ssh task cat | ssh task wc -l; ssh -O exit task`, "999999\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			k := startTask(t)
			k.equal(k.script(c.script), c.want)
		})
	}
}

func (k *task) diesOf(s *ssh.Session, signal string) {
	k.Helper()
	err := s.Wait()
	if exit, ok := errors.AsType[*ssh.ExitError](err); !ok || exit.Signal() != signal {
		k.Errorf("got %v, want the signal %s", err, signal)
	}
}

func TestTerminalModesAndSize(t *testing.T) {
	k := startTask(t)
	s := k.withTerminal(k.connect())
	stdin, rest := k.up(s, "a=$(stty size); echo; read; echo $a, $(stty size); stty")
	k.check(s.WindowChange(50, 132))
	if !must(s.SendRequest("break", true, make([]byte, 4))) {
		t.Error("break was refused")
	}
	must(io.WriteString(stdin, "\n"))
	got := rest()
	for _, want := range []string{"24 80, 50 132\n", "9600 baud", "erase = ^H", "kill = <undef>", " iutf8", "-echo\n"} {
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want %q in it", got, want)
		}
	}
}

func TestSignalsReachTheCommand(t *testing.T) {
	k := startTask(t)
	client := k.connect()

	s := k.withTerminal(client)
	stdin, _ := k.up(s, "echo >line; exec cat line -")
	must(io.WriteString(stdin, "\x03"))
	k.diesOf(s, "INT")

	s = must(client.NewSession())
	k.up(s, "sleep 600 & echo; wait") // the child holds the pipes
	k.check(s.Signal(ssh.SIGUSR1))
	k.diesOf(s, "USR1")

	s = must(client.NewSession())
	_, rest := k.up(s, "yes")
	must(s.SendRequest(link.EndOfWrite, false, nil))
	rest() // as OpenSSH does, since the output may have filled the window
	k.diesOf(s, "PIPE")
}

func TestShortCommandsLoseNoOutput(t *testing.T) {
	k := startTask(t)
	client := k.connect()
	for range 50 {
		k.equal(string(must(k.withTerminal(client).Output("printf %9000s"))), strings.Repeat(" ", 9000))
		k.equal(string(must(must(client.NewSession()).CombinedOutput("echo a >&2"))), "a\n")
	}
}

func TestClosingAChannelHangsUpItsTerminal(t *testing.T) {
	k := startTask(t)
	s := k.withTerminal(k.connect())
	k.up(s, untilHangUp)
	k.check(s.Close())
	k.equal(k.awaitFile(k.home+"/result"), "HUP\n")
}

func TestSFTPRunsInTheHomeDirectory(t *testing.T) {
	k := startTask(t)
	k.equal(k.script("ssh -s task sftp"), k.home)
}

func TestAMissingHomeIsReported(t *testing.T) {
	k := startTask(t)
	k.check(os.Remove(k.home))
	k.equal(k.script("ssh task 'pwd >&2'"),
		"dc-ssh: cannot change to the home directory "+k.home+": no such file or directory; starting in /\n/\n")
}

func TestACommandThatCannotStartIsReported(t *testing.T) {
	k := startTask(t)
	out, err := must(k.connect().NewSession()).CombinedOutput("a\x00")
	exit, ok := errors.AsType[*ssh.ExitError](err)
	if !ok || exit.ExitStatus() != cannotStart || !strings.Contains(string(out), "cannot start") {
		t.Errorf("got %q, %v", out, err)
	}
}

func TestMalformedAndUntimelyRequestsAreRefused(t *testing.T) {
	k := startTask(t)
	s := must(k.connect().NewSession())
	refuses := func(kinds string) {
		for kind := range strings.FieldsSeq(kinds + " env pty-req exec subsystem window-change break signal x11-req") {
			if must(s.SendRequest(kind, true, []byte{1})) {
				t.Error(kind, "was granted")
			}
		}
	}
	refuses(link.EndOfWrite)
	stdin, _ := k.up(s, "echo; cat")
	refuses("shell")
	k.check(errors.Join(stdin.Close(), s.Wait()))
}

func FuzzApplyModes(f *testing.F) {
	f.Add([]byte{ssh.ECHO, 0, 0, 0, 1, ssh.VINTR, 0, 0, 0, 3, ssh.TTY_OP_OSPEED, 0, 0, 0, 50, ssh.ISIG, 0})
	f.Fuzz(func(t *testing.T, modes []byte) {
		var once unix.Termios
		applyModes(&once, modes)
		twice := once
		if applyModes(&twice, modes); twice != once || once.Cflag&^unix.CBAUD != 0 {
			t.Errorf("got %+v, and then %+v", once, twice)
		}
	})
}
