// Package ping is the protocol by which a member asks another member's fence process whether its
// machine is running. The fence answers even if the daemon beside it hangs or is gone.
//
// A ping is one datagram to the member port, and so is its reply. Both are encrypted and
// authenticated with a key that is derived from the gossip key. A reply repeats the request's random
// nonce, so an old reply proves nothing, and it is never larger than the request.
//
// A request may carry a payload for the fence. It must then quote the [Stamp] of an earlier reply,
// and the fence accepts each stamp once per sender. So a recorded request has no effect.
//
// The package does no I/O and reads no clock. A fence outlives upgrades of the daemon, so the format
// cannot change without a new magic number.
package ping

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"time"
)

// The first four bytes of a datagram. memberlist's datagrams start with 0xf4.
const (
	RequestMagic uint32 = 0xf3_6d_70_01
	ReplyMagic   uint32 = 0xf3_6d_70_02
)

const (
	// MaxPayload is the size limit of the payload of a request or a reply.
	MaxPayload = 768
	// MaxSize is the size limit of a datagram. It fits into any IPv6 packet.
	MaxSize = 1200

	magicSize = 4
	maxName   = 128
)

// Errors of this package.
var (
	ErrInvalid  = errors.New("not a ping of this cluster")
	ErrTooLarge = errors.New("the ping is too large")
)

// Boot identifies the time from one start of a machine to the next. Zero means unknown.
type Boot uint64

// Nonce ties a reply to its request.
type Nonce [16]byte

// NewNonce returns a random nonce.
func NewNonce() (n Nonce) {
	_, _ = rand.Read(n[:]) // never fails
	return n
}

// Stamp is a moment on a fence's clock.
type Stamp struct {
	Boot  Boot
	Clock time.Duration // since the machine started
}

// Request asks for a sign of life.
type Request struct {
	Nonce    Nonce
	From, To string // member names
	Machine  string // the sender's machine ID, or its first 16 characters
	// Relay asks the daemon that receives the request to ping To on the sender's behalf.
	Relay bool
	// After is the stamp of an earlier reply, so the request was created after that moment. Only a
	// request with a payload needs it.
	After   Stamp
	Payload []byte
}

// Reply is a fence's answer.
type Reply struct {
	Nonce   Nonce
	Stamp        // when the fence answered
	Handled bool // the request's payload was passed to the fence's handler
	Payload []byte
}

// Key encrypts and authenticates pings.
type Key [sha256.Size]byte

// Keys are a cluster's keys. The first encrypts requests, and all decrypt.
type Keys []Key

// DeriveKeys returns the ping keys for the gossip keys.
func DeriveKeys(gossipKeys [][]byte) Keys {
	keys := make(Keys, len(gossipKeys))
	for i, key := range gossipKeys {
		keys[i] = sha256.Sum256(append([]byte("moot ping key\x00"), key...))
	}
	return keys
}

// Magic returns the number that a datagram starts with.
func Magic(datagram []byte) uint32 {
	if len(datagram) < magicSize {
		return 0
	}
	return binary.BigEndian.Uint32(datagram)
}

// header is the start of both messages.
type header struct {
	Nonce   Nonce
	Stamp   Stamp
	Flag    bool   // Request.Relay or Reply.Handled
	Payload uint16 // its length
}

// SealRequest returns the datagram for a request.
func (k Key) SealRequest(r Request) ([]byte, error) {
	if len(r.Payload) > MaxPayload || max(len(r.From), len(r.To), 2*len(r.Machine)) > maxName {
		return nil, ErrTooLarge
	}
	b := encode(header{Nonce: r.Nonce, Stamp: r.After, Flag: r.Relay}, r.Payload)
	for _, text := range []string{r.From, r.To, r.Machine} {
		b = append(append(b, byte(len(text))), text...)
	}
	if len(r.Payload) > 0 { // as large as the largest reply
		b = append(b, make([]byte, MaxPayload-len(r.Payload))...)
	}
	return k.seal(RequestMagic, b), nil
}

// SealReply returns the datagram for a reply.
func (k Key) SealReply(r Reply) []byte {
	return k.seal(ReplyMagic, encode(header{Nonce: r.Nonce, Stamp: r.Stamp, Flag: r.Handled}, r.Payload))
}

// OpenRequest decodes a request, and returns the key for the reply.
func (keys Keys) OpenRequest(datagram []byte) (Request, Key, error) {
	plain, key := keys.open(RequestMagic, datagram)
	h, payload, rest, ok := decode(plain)
	r := Request{Nonce: h.Nonce, After: h.Stamp, Relay: h.Flag, Payload: payload}
	for _, text := range []*string{&r.From, &r.To, &r.Machine} {
		if !ok || len(rest) == 0 || len(rest) <= int(rest[0]) {
			return Request{}, Key{}, ErrInvalid
		}
		end := 1 + int(rest[0])
		*text, rest = string(rest[1:end]), rest[end:]
	}
	return r, key, nil
}

// OpenReply decodes a reply.
func (keys Keys) OpenReply(datagram []byte) (Reply, error) {
	plain, _ := keys.open(ReplyMagic, datagram)
	h, payload, _, ok := decode(plain)
	if !ok {
		return Reply{}, ErrInvalid
	}
	return Reply{Nonce: h.Nonce, Stamp: h.Stamp, Handled: h.Flag, Payload: payload}, nil
}

func encode(h header, payload []byte) []byte {
	h.Payload = uint16(len(payload))
	b, _ := binary.Append(nil, binary.BigEndian, h) // the header has a fixed size
	return append(b, payload...)
}

func decode(b []byte) (h header, payload, rest []byte, ok bool) {
	n, err := binary.Decode(b, binary.BigEndian, &h)
	end := n + int(h.Payload)
	if err != nil || h.Payload > MaxPayload || end > len(b) {
		return header{}, nil, nil, false
	}
	return h, append([]byte(nil), b[n:end]...), b[end:], true
}

func (k Key) aead() cipher.AEAD {
	block, _ := aes.NewCipher(k[:]) // the key has a valid size
	aead, _ := cipher.NewGCMWithRandomNonce(block)
	return aead
}

func (k Key) seal(magic uint32, plain []byte) []byte {
	prefix := binary.BigEndian.AppendUint32(nil, magic)
	return append(prefix, k.aead().Seal(nil, nil, plain, prefix)...)
}

// open returns nil if no key fits.
func (keys Keys) open(magic uint32, datagram []byte) ([]byte, Key) {
	if Magic(datagram) != magic || len(datagram) > MaxSize {
		return nil, Key{}
	}
	for _, key := range keys {
		if plain, err := key.aead().Open(nil, nil, datagram[magicSize:], datagram[:magicSize]); err == nil {
			return plain, key
		}
	}
	return nil, Key{}
}
