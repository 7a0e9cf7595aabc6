// Panels whose code is in no package of Grafana's, drawn in its manner: heat maps, states over time, and annotations.
import * as React from 'react';
import { DataFrame, formattedValueToString, getFieldDisplayName } from '@grafana/data';
import { theme } from './grafana';
import { Shown } from './prometheus';

/** What is marked in all panels over time. */
export interface Mark {
  from: number;
  to: number;
  color: string;
}

const LEFT = 70;
const BOTTOM = 20;
const ORANGES = ['#7f2704', '#a63603', '#d94801', '#f16913', '#fd8d3c', '#fdae6b', '#fdd0a2', '#fee6ce', '#fff5eb'];
const text = { fontSize: 12, fill: theme.colors.text.primary };

/** Lets a chart of uPlot draw the marks upon itself. */
export function mark(config: any, marks: Mark[]) {
  if (config.isMarked) return;
  config.isMarked = true;
  config.addHook('draw', (chart: any) => {
    const { ctx: canvas, bbox } = chart;
    canvas.save();
    canvas.beginPath();
    canvas.rect(bbox.left, bbox.top, bbox.width, bbox.height);
    canvas.clip();
    for (const { from, to, color } of marks) {
      const [left, right] = [from, to].map((at) => chart.valToPos(at, 'x', true));
      canvas.fillStyle = canvas.strokeStyle = theme.visualization.getColorByName(color);
      canvas.globalAlpha = 0.13;
      canvas.fillRect(left, bbox.top, Math.max(1, right - left), bbox.height);
      canvas.globalAlpha = 0.8;
      canvas.setLineDash([5, 5]);
      canvas.strokeRect(left, bbox.top - 1, Math.max(0, right - left), bbox.height + 2);
    }
    canvas.restore();
  });
}

interface Drawn {
  frames: DataFrame[];
  width: number;
  height: number;
  shown: Shown;
}

function Times({ width, height, shown, margin = LEFT }: Omit<Drawn, 'frames'> & { margin?: number }) {
  const parts = [1, 2, 3, 4].map((n) => n / 5);
  const at = (part: number) => new Date(shown.from + part * (shown.to - shown.from)).toISOString().slice(11, 19);
  return <>{parts.map((part) => (
    <text key={part} {...text} x={margin + part * (width - margin)} y={height - 4} textAnchor="middle">{at(part)}</text>
  ))}</>;
}

/** Buckets of a histogram over time. Prometheus counts each with all below it. */
export function Heatmap({ frames, width, height, shown }: Drawn) {
  const counts = frames.map((frame, row) => {
    const below = row ? frames[row - 1].fields[1].values : [];
    return frame.fields[1].values.map((value: number, n: number) => Math.max(0, (value ?? 0) - (below[n] ?? 0)));
  });
  const most = Math.max(...counts.flat());
  const columns = counts[0].length;
  const [cellWidth, cellHeight] = [(width - LEFT) / columns, (height - BOTTOM) / counts.length];
  const top = (row: number) => height - BOTTOM - (row + 1) * cellHeight;
  const cells = counts.flatMap((values, row) => values.map((value: number, n: number) => value > 0 && (
    <rect key={`${row} ${n}`} x={LEFT + n * cellWidth} y={top(row)} width={Math.max(1, cellWidth - 1)}
      height={Math.max(1, cellHeight - 1)} fill={ORANGES[Math.min(8, Math.floor(Math.sqrt(value / most) * 9))]} />
  )));
  const every = Math.ceil(frames.length / 8);
  return <svg width={width} height={height}>
    {cells}
    {frames.map((frame, row) => row % every === 0 && (
      <text key={row} {...text} x={LEFT - 6} y={top(row) + cellHeight / 2 + 4} textAnchor="end">{frame.fields[1].labels?.le}</text>
    ))}
    <Times width={width} height={height} shown={shown} />
  </svg>;
}

/** Runs of equal values: from where to where in a list. */
function runs(values: unknown[]): [number, number][] {
  const starts = values.flatMap((value, n) => (n === 0 || values[n - 1] !== value ? [n] : []));
  return starts.map((start, n) => [start, starts[n + 1] ?? values.length]);
}

/** One line for each series, coloured by its value. */
export function States({ frames, width, height, shown }: Drawn) {
  const names = frames.map((frame) => getFieldDisplayName(frame.fields[1], frame, frames));
  const margin = Math.max(LEFT, ...names.map((name) => 7 * name.length + 6));
  const lineHeight = (height - BOTTOM) / frames.length;
  const x = (at: number) => margin + ((at - shown.from) / (shown.to - shown.from)) * (width - margin);
  const line = (frame: DataFrame, row: number) => {
    const [times, values] = frame.fields.map((field) => field.values);
    const middle = row * lineHeight + lineHeight * 0.45 + 4;
    const state = ([start, end]: [number, number]) => {
      if (values[start] == null) return null;
      const value = frame.fields[1].display!(values[start]);
      const [left, right] = [Math.max(margin, x(times[start])), x(times[end] ?? shown.to)];
      return <g key={start}>
        <rect x={left} y={row * lineHeight} width={Math.max(1, right - left)} height={lineHeight * 0.9} fill={value.color} fillOpacity={0.7} />
        {right - left > 60 && <text {...text} x={(left + right) / 2} y={middle} textAnchor="middle">{formattedValueToString(value)}</text>}
      </g>;
    };
    return <g key={row}>
      <text {...text} x={margin - 6} y={middle} textAnchor="end">{names[row]}</text>
      {runs(values).map(state)}
    </g>;
  };
  return <svg width={width} height={height}>{frames.map(line)}<Times width={width} height={height} shown={shown} margin={margin} /></svg>;
}
