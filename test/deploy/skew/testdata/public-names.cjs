// Prints the exports of the TypeScript file in the argument, with their members and literal values, one per line.
const ts = require("typescript");

const index = process.argv[2];
const program = ts.createProgram([index], { module: ts.ModuleKind.NodeNext, lib: ["lib.es2023.d.ts"], types: [] });
const checker = program.getTypeChecker();

const isPublic = (declaration) =>
  !declaration.getSourceFile().isDeclarationFile &&
  !(ts.getCombinedModifierFlags(declaration) & ts.ModifierFlags.NonPublicAccessibilityModifier) &&
  !ts.getJSDocTags(declaration).some((tag) => tag.tagName.text === "internal");

for (const exported of checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(index)))) {
  console.log(exported.name);
  const type = checker.getDeclaredTypeOfSymbol(exported);
  for (const variant of type.isUnion() ? type.types : [type]) {
    if (variant.isStringLiteral()) console.log(`${exported.name}=${variant.value}`);
    for (const member of variant.getProperties()) {
      // The names of private fields start with #, and those of symbol keys with __@.
      if (/^[a-z]/i.test(member.name) && member.declarations?.some(isPublic)) console.log(`${exported.name}.${member.name}`);
    }
  }
}
