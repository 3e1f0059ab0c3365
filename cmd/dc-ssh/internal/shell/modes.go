package shell

import (
	"encoding/binary"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"
)

// The terminal modes by their opcodes. Character size and parity are left out, because a pseudoterminal has neither.
var (
	characters = map[byte]int{
		ssh.VINTR: unix.VINTR, ssh.VQUIT: unix.VQUIT, ssh.VERASE: unix.VERASE, ssh.VKILL: unix.VKILL,
		ssh.VEOF: unix.VEOF, ssh.VEOL: unix.VEOL, ssh.VEOL2: unix.VEOL2, ssh.VSTART: unix.VSTART,
		ssh.VSTOP: unix.VSTOP, ssh.VSUSP: unix.VSUSP, ssh.VREPRINT: unix.VREPRINT, ssh.VWERASE: unix.VWERASE,
		ssh.VLNEXT: unix.VLNEXT, ssh.VDISCARD: unix.VDISCARD,
	}
	inputFlags = map[byte]uint32{
		ssh.IGNPAR: unix.IGNPAR, ssh.PARMRK: unix.PARMRK, ssh.INPCK: unix.INPCK, ssh.ISTRIP: unix.ISTRIP,
		ssh.INLCR: unix.INLCR, ssh.IGNCR: unix.IGNCR, ssh.ICRNL: unix.ICRNL, ssh.IUCLC: unix.IUCLC,
		ssh.IXON: unix.IXON, ssh.IXANY: unix.IXANY, ssh.IXOFF: unix.IXOFF, ssh.IMAXBEL: unix.IMAXBEL,
		ssh.IUTF8: unix.IUTF8,
	}
	localFlags = map[byte]uint32{
		ssh.ISIG: unix.ISIG, ssh.ICANON: unix.ICANON, ssh.XCASE: unix.XCASE, ssh.ECHO: unix.ECHO,
		ssh.ECHOE: unix.ECHOE, ssh.ECHOK: unix.ECHOK, ssh.ECHONL: unix.ECHONL, ssh.NOFLSH: unix.NOFLSH,
		ssh.TOSTOP: unix.TOSTOP, ssh.IEXTEN: unix.IEXTEN, ssh.ECHOCTL: unix.ECHOCTL, ssh.ECHOKE: unix.ECHOKE,
		ssh.PENDIN: unix.PENDIN,
	}
	outputFlags = map[byte]uint32{
		ssh.OPOST: unix.OPOST, ssh.OLCUC: unix.OLCUC, ssh.ONLCR: unix.ONLCR, ssh.OCRNL: unix.OCRNL,
		ssh.ONOCR: unix.ONOCR, ssh.ONLRET: unix.ONLRET,
	}
)

var speeds = map[uint32]uint32{
	50: unix.B50, 75: unix.B75, 110: unix.B110, 134: unix.B134, 150: unix.B150, 200: unix.B200, 300: unix.B300,
	600: unix.B600, 1200: unix.B1200, 1800: unix.B1800, 2400: unix.B2400, 4800: unix.B4800, 9600: unix.B9600,
	19200: unix.B19200, 38400: unix.B38400, 57600: unix.B57600, 115200: unix.B115200, 230400: unix.B230400,
}

// applyModes reads encoded terminal modes (RFC 4254, section 8), and skips those that it does not know.
func applyModes(t *unix.Termios, modes []byte) {
	const (
		modeBytes   = 5
		lastOpcode  = 159 // later ones have arguments of unknown size
		noCharacter = 255
	)
	for ; len(modes) >= modeBytes && modes[0] != 0 && modes[0] <= lastOpcode; modes = modes[modeBytes:] {
		opcode, value := modes[0], binary.BigEndian.Uint32(modes[1:])
		switch index, isCharacter := characters[opcode]; {
		case isCharacter && value == noCharacter:
			t.Cc[index] = 0
		case isCharacter:
			t.Cc[index] = byte(value)
		case opcode == ssh.TTY_OP_OSPEED && speeds[value] != 0:
			t.Cflag = t.Cflag&^unix.CBAUD | speeds[value]
		case value != 0:
			t.Iflag |= inputFlags[opcode]
			t.Lflag |= localFlags[opcode]
			t.Oflag |= outputFlags[opcode]
		default:
			t.Iflag &^= inputFlags[opcode]
			t.Lflag &^= localFlags[opcode]
			t.Oflag &^= outputFlags[opcode]
		}
	}
}
