// The package's warnings in this process.

const messages: string[] = [];
process.on('warning', ({ name, message }) => {
  if (name === 'EpochdWarning') messages.push(message);
});

export const warningsWith = (text: string) => messages.filter((message) => message.includes(text)).length;
