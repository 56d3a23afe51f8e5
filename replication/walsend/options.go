package walsend

import (
	"slices"
	"strconv"
	"strings"
)

// Options are those options of pgoutput that change what is sent.
type Options struct {
	Publications  []string
	Messages      bool // send the logical messages of applications
	WithoutOrigin bool // leave out the transactions of sessions that had a replication origin
}

// protocolMax is the newest version of pgoutput's protocol. Those after the first only add
// messages for transactions in progress and for two-phase commit.
const protocolMax = 4

// publicationsMax bounds the publications of one stream.
const publicationsMax = 1000

// option is an option of a replication command.
type option struct {
	name, value string
	bare        bool // it has no value
}

func (o option) invalid(want string) error {
	return errorf(codeInvalidParameter, "option %q must be %s, not %.64q", o.name, want, o.value)
}

func (o option) boolean() (bool, error) {
	switch value := foldCase(o.value); {
	case o.bare, value == "true", value == "on", value == "1":
		return true, nil
	case value == "false", value == "off", value == "0":
		return false, nil
	}
	return false, o.invalid("a Boolean value")
}

func (o option) snapshot() (Snapshot, error) {
	switch o.value {
	case "export":
		return SnapshotExport, nil
	case "use":
		return SnapshotUse, nil
	case "nothing":
		return SnapshotNothing, nil
	}
	return 0, o.invalid("export, use or nothing")
}

// requireOff refuses an option that is not served, unless it is turned off.
func (o option) requireOff() error {
	on, err := o.boolean()
	if on {
		return notServed("the option %q", o.name)
	}
	return err
}

// checkSlotOption checks an option that both creating and altering a replication slot take.
func checkSlotOption(o option) error {
	switch o.name {
	case "failover":
		_, err := o.boolean()
		return err
	case "two_phase":
		return o.requireOff()
	}
	return errorf(codeInvalidParameter, "unrecognized option %q", o.name)
}

func pluginOptions(options []option) (Options, error) {
	var result Options
	protocol := 0
	for _, o := range options {
		var err error
		switch o.name {
		case "proto_version":
			if protocol, err = strconv.Atoi(o.value); err != nil {
				err = o.invalid("a number")
			} else if protocol < 1 || protocol > protocolMax {
				err = errorf(codeNotSupported, "proto_version %d is not supported, only 1 to %d", protocol, protocolMax)
			}
		case "publication_names":
			result.Publications, err = o.names()
		case "messages":
			result.Messages, err = o.boolean()
		case "binary": // each value says that it is text
			_, err = o.boolean()
		case "streaming": // permits, and does not demand, sending a transaction in parts
			if foldCase(o.value) != "parallel" {
				_, err = o.boolean()
			}
		case "origin":
			if result.WithoutOrigin = foldCase(o.value) == "none"; !result.WithoutOrigin && foldCase(o.value) != "any" {
				err = o.invalid("any or none")
			}
		case "two_phase":
			err = o.requireOff()
		default:
			err = errorf(codeInvalidParameter, "unrecognized pgoutput option %q", o.name)
		}
		if err != nil {
			return Options{}, err
		}
	}
	switch {
	case protocol == 0:
		return Options{}, errorf(codeInvalidParameter, `option "proto_version" is missing`)
	case result.Publications == nil:
		return Options{}, errorf(codeInvalidParameter, `option "publication_names" is missing`)
	}
	return result, nil
}

// names splits a list of names. As in PostgreSQL, one without quotes may contain everything
// but commas and white space.
func (o option) names() ([]string, error) {
	var names []string
	for rest := o.value; len(names) < publicationsMax; {
		rest = strings.TrimLeft(rest, whitespace)
		var name string
		var length int
		if strings.HasPrefix(rest, `"`) {
			name, length = unquote(rest)
		} else {
			length = span(rest, func(c byte) bool { return strings.IndexByte(whitespace+",", c) < 0 })
			name = foldCase(rest[:length])
		}
		if name = truncateName(name); name == "" {
			break
		}
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
		if rest = strings.TrimLeft(rest[length:], whitespace); rest == "" {
			return names, nil
		}
		if rest[0] != ',' {
			break
		}
		rest = rest[1:]
	}
	return nil, o.invalid("a list of at most " + strconv.Itoa(publicationsMax) + " names")
}
