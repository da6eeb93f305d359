"use strict";

// Strings from a record become text nodes and attributes, never markup.

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes || {})) {
    if (value !== undefined && value !== null && value !== false) element.setAttribute(name, value);
  }
  element.append(...children.flat().filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

const html = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
const svg = (tag, attributes, ...children) => fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
const byId = (id) => document.getElementById(id);

const measuringContext = document.createElement("canvas").getContext("2d");

function textWidth(text, size, weight) {
  measuringContext.font = `${weight || 400} ${size}px ${getComputedStyle(document.body).fontFamily}`;
  return measuringContext.measureText(text).width;
}

// shorten truncates text to a width, with an ellipsis.
function shorten(text, width, size, weight) {
  if (textWidth(text, size, weight) <= width) return text;
  const letters = [...text];
  let low = 0, high = letters.length;
  while (low < high) {
    const middle = (low + high + 1) >> 1;
    if (textWidth(letters.slice(0, middle).join("") + "…", size, weight) <= width) low = middle;
    else high = middle - 1;
  }
  return letters.slice(0, low).join("") + "…";
}

// clockTime formats seconds as 3:07 or 1:02:07.
function clockTime(seconds) {
  const all = Math.max(0, Math.floor(seconds + 0.0001));
  const two = (n) => String(n).padStart(2, "0");
  const hours = Math.floor(all / 3600);
  return hours ? `${hours}:${two(Math.floor(all / 60) % 60)}:${two(all % 60)}` : `${Math.floor(all / 60)}:${two(all % 60)}`;
}

// duration formats seconds as 0.3 s, 12 s or 2 min 5 s.
function duration(seconds) {
  if (seconds < 0.01) return `${Math.round(seconds * 1000)} ms`;
  if (seconds < 1) return `${seconds.toFixed(2)} s`;
  if (seconds < 10) return `${seconds.toFixed(1).replace(".0", "")} s`;
  if (seconds < 60) return `${Math.round(seconds)} s`;
  const whole = Math.round(seconds);
  if (whole < 3600) return `${Math.floor(whole / 60)} min${whole % 60 ? ` ${whole % 60} s` : ""}`;
  return `${Math.floor(whole / 3600)} h${Math.floor(whole / 60) % 60 ? ` ${Math.floor(whole / 60) % 60} min` : ""}`;
}

const rate = (perSecond) => (perSecond > 0 && perSecond < 9.95 ? perSecond.toFixed(1).replace(/\.0$/, "") : String(Math.round(perSecond)));
const count = (n, one, many) => `${n} ${n === 1 ? one : many || one + "s"}`;
