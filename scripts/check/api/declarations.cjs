// Compares TypeScript declarations: a program that compiles with OLD must compile with NEW.
//
//   node declarations.cjs NODE_MODULES OLD.d.ts NEW.d.ts [OLD.d.ts NEW.d.ts]...
//
// Prints a JSON array with the violations of each pair. NODE_MODULES must have typescript and
// @types/node.
//
// The compiler's own assignability is unsuitable. It compares the parameters of methods in either
// direction, erases the type parameters of overloads, ignores a lost optional key, and rejects two
// copies of a class with private fields. This file therefore walks both types, and asks the
// compiler only about primitives and the types of other libraries.
'use strict';

const { join, resolve } = require('node:path');

const [modules, ...files] = process.argv.slice(2).map((path) => resolve(path));
const ts = require(join(modules, 'typescript'));
const { ModifierFlags, ObjectFlags, SignatureKind, SymbolFlags, TypeFlags } = ts;

// The direction of a value: the program supplies an input, and the package an output.
const [INPUT, OUTPUT] = ['input', 'output'];
const flip = (direction) => (direction === INPUT ? OUTPUT : INPUT);
const order = (old, now, direction) => (direction === INPUT ? [old, now] : [now, old]);

const DEPTH_MAX = 60;

const OPTIONS = {
  strict: true,
  exactOptionalPropertyTypes: true,
  target: ts.ScriptTarget.ES2023,
  module: ts.ModuleKind.Node16,
  lib: ['lib.es2023.d.ts'],
  types: ['node'],
  typeRoots: [join(modules, '@types')],
};

const probesOf = (file) => file.replace(/\.d\.ts$/, '.probes.ts');

/**
 * Returns the source of a module for each file, which instantiates each exported generic type with
 * a narrow and a wide argument. The compiler's API cannot instantiate a type.
 */
function varianceProbes() {
  const outline = ts.createProgram(files, { ...OPTIONS, lib: undefined, noLib: true, types: [] });
  const names = outline.getTypeChecker();
  return new Map(files.map((file) => {
    const entry = names.getSymbolAtLocation(outline.getSourceFile(file));
    const probes = names.getExportsOfModule(entry).flatMap((symbol) => {
      const isAlias = symbol.flags & SymbolFlags.Alias;
      const nodes = parameterNodes(isAlias ? names.getAliasedSymbol(symbol) : symbol);
      return nodes.map((_, at) => {
        const types = ["'a'[]", 'string[]'].map((argument) => {
          const all = nodes.map((_, other) => (other === at ? argument : 'string[]'));
          return `api.${symbol.name}<${all.join()}>`;
        });
        return `'${symbol.name}: type parameter ${at + 1}': [${types.join()}];`;
      });
    });
    const from = JSON.stringify(file.replace(/\.d\.ts$/, '.js'));
    const source = `import type * as api from ${from}; type Probes = { ${probes.join(' ')} };`;
    return [probesOf(file), source];
  }));
}

const probes = varianceProbes();
const host = ts.createCompilerHost(OPTIONS);
host.readFile = (file) => probes.get(file) ?? ts.sys.readFile(file);
const program = ts.createProgram([...files, ...probes.keys()], OPTIONS, host);
const checker = program.getTypeChecker();
const printer = ts.createPrinter({ removeComments: true });

const text = (type) => checker.typeToString(type, undefined, ts.TypeFormatFlags.NoTruncation);
const hasFlag = (type, flag) => Boolean(type.flags & TypeFlags.Object && type.objectFlags & flag);
const members = (type) => (type.isUnion() ? type.types : [type]);
const modifiers = (symbol) => (symbol.declarations ?? [])
  .reduce((flags, node) => flags | ts.getCombinedModifierFlags(node), 0);
const target = (it) => (it.flags & SymbolFlags.Alias ? checker.getAliasedSymbol(it) : it);
const isOptional = (symbol) => Boolean(symbol.flags & SymbolFlags.Optional);
const isRest = (parameter) => Boolean(parameter?.valueDeclaration.dotDotDotToken);
const isClass = (it) => hasFlag(it, ObjectFlags.Reference) && hasFlag(it.target, ObjectFlags.Class);

/** An optional key has this type when absent. It does not accept an explicit `undefined`. */
const isMissing = (type) => type.debugIntrinsicName === 'missing';

function isOwnFile(file) {
  return !file.fileName.startsWith(`${modules}/`) && !program.isSourceFileDefaultLibrary(file) &&
    !program.isSourceFileFromExternalLibrary(file);
}

/** Returns whether a type is an array, a tuple, or a class or interface of another library. */
function isForeign(type) {
  return checker.isTupleType(type) ||
    (hasFlag(type, ObjectFlags.ClassOrInterface | ObjectFlags.Reference) &&
      !type.symbol.declarations.some((node) => isOwnFile(node.getSourceFile())));
}

/** Returns whether a type is computed from a type parameter, so that it has no structure yet. */
function isComputed(type) {
  if (hasFlag(type, ObjectFlags.Mapped)) {
    checker.getPropertiesOfType(type);
    return members(type.constraintType).some((key) => key.flags & TypeFlags.Instantiable);
  }
  return Boolean(type.flags & (TypeFlags.Conditional | TypeFlags.IndexedAccess | TypeFlags.Index));
}

function isStructure(type) {
  if (type.isIntersection()) return type.types.every(isStructure);
  return Boolean(type.flags & TypeFlags.Object) && !isComputed(type) && !isClass(type);
}

function isReadonly(symbol) {
  if (ts.getCheckFlags(symbol) & ts.CheckFlags.Mapped) {
    return Boolean(ts.getCheckFlags(symbol) & ts.CheckFlags.Readonly);
  }
  const isGetter = (symbol.flags & SymbolFlags.Accessor) === SymbolFlags.GetAccessor;
  return isGetter || Boolean(modifiers(symbol) & ModifierFlags.Readonly);
}

function properties(type) {
  const isVisible = (it) => !it.name.startsWith('#') && !(it.flags & SymbolFlags.Prototype) &&
    !(modifiers(it) & ModifierFlags.NonPublicAccessibilityModifier);
  return new Map(checker.getPropertiesOfType(type).filter(isVisible).map((it) => [it.name, it]));
}

/** Returns the source of a computed type, and of the aliases that it uses. */
function definition(type) {
  const nodes = new Set([type.root?.node ?? type.declaration].filter(Boolean));
  const visit = (node) => {
    const symbol = ts.isTypeReferenceNode(node) && checker.getSymbolAtLocation(node.typeName);
    const aliases = symbol ? target(symbol).declarations?.filter(ts.isTypeAliasDeclaration) : [];
    for (const alias of aliases ?? []) nodes.add(alias.type);
    ts.forEachChild(node, visit);
  };
  for (const node of nodes) visit(node);
  const print = (node) => printer.printNode(ts.EmitHint.Unspecified, node, node.getSourceFile());
  return [text(type), ...[...nodes].map(print)].join().replace(/\s+/g, '');
}

function requiredCount(signature) {
  const isRequired = (it) => !isRest(it) && !checker.isOptionalParameter(it.valueDeclaration);
  return signature.parameters.filter(isRequired).length;
}

/** Each comparing method takes the released and the current type, and returns the violations. */
class Comparison {
  /** The name and current version of each exported type. Its violations are reported only once. */
  #exports = new Map();
  /** The current counterpart of each released class and type parameter. */
  #counterparts = new Map();
  /** The pairs of classes that some signature uses. */
  #classes = new Map();
  #stack = [];

  modules(oldFile, newFile) {
    const [old, now] = [oldFile, newFile].map((it) => checker.getSymbolAtLocation(it));
    const current = new Map(checker.getExportsOfModule(now).map((it) => [it.name, target(it)]));
    const found = [];
    const types = [];
    for (const exported of checker.getExportsOfModule(old)) {
      const [name, before, after] = [exported.name, target(exported), current.get(exported.name)];
      if (!(before.flags & SymbolFlags.Type)) continue;
      if (!(after?.flags & SymbolFlags.Type)) {
        found.push(`${name}: removed`);
        continue;
      }
      const pair = [before, after].map((it) => checker.getDeclaredTypeOfSymbol(it));
      if (isClass(pair[0])) this.#counterparts.set(...pair);
      this.#exports.set(pair[0], { name, current: pair[1] });
      types.push({ name, before, after, pair });
    }
    found.push(...this.#structures(...[old, now].map(checker.getTypeOfSymbol), OUTPUT, ''));
    for (const { name, before, after, pair } of types) {
      found.push(...this.#typeParameters(...[before, after].map(declaredParameters), name));
      // A program can build any value that it can name, for example as a test's fixture.
      found.push(...this.#types(...pair, INPUT, name));
    }
    for (const [before, after] of this.#classes) {
      const name = this.#exports.get(before)?.name ?? before.symbol.name;
      this.#counterparts.set(before.thisType, after.thisType);
      found.push(...this.#typeParameters(before.typeParameters, after.typeParameters, name));
      found.push(...this.#structures(before, after, OUTPUT, name));
    }
    return found;
  }

  #types(old, now, direction, outerPath) {
    const exported = this.#exports.get(old);
    const path = exported?.current === now ? exported.name : outerPath;
    const entry = [old, now, direction];
    const isCycle = this.#stack.some((it) => it.every((part, at) => part === entry[at]));
    if (old === now || isCycle) return [];
    if (this.#stack.length > DEPTH_MAX) throw new Error(`${path} is nested too deeply`);
    this.#stack.push(entry);
    const found = this.#details(old, now, direction, path);
    this.#stack.pop();
    const change = direction === INPUT ? 'narrowed' : 'widened';
    return found ?? [`${path}: ${change} from \`${text(old)}\` to \`${text(now)}\``];
  }

  /** Returns null if the types are incompatible as a whole. */
  #details(old, now, direction, path) {
    const [from, to] = order(old, now, direction);
    const compare = (source, goal) =>
      this.#types(...order(source, goal, direction), direction, path);
    const verdict = (isCompatible) => (isCompatible ? [] : null);

    if (direction === OUTPUT && old.flags & TypeFlags.Any) {
      return verdict(now.flags & TypeFlags.Any);
    }
    if (to.flags & (TypeFlags.Any | TypeFlags.Unknown) || from.flags & TypeFlags.Never) return [];
    if (from.flags & TypeFlags.Any) return verdict(direction === OUTPUT);
    if (now.isTypeParameter() && ![...this.#counterparts.values()].includes(now)) {
      // Released programs do not supply a new type parameter.
      return this.#types(old, now.getDefault() ?? checker.getUnknownType(), direction, path);
    }
    if (from.isUnion() || to.isUnion()) return this.#unions(from, to, compare);
    if (from.isTypeParameter() || to.isTypeParameter()) {
      if (this.#counterparts.get(old) === now) return [];
      const bound = from.isTypeParameter() && from.getConstraint();
      return verdict(bound && !compare(bound, to).length);
    }
    if ([from, to].some((it) => it.isIntersection()) && ![from, to].every(isStructure)) {
      const parts = (it) => (it.isIntersection() ? it.types : [it]);
      const isMet = (goal) => parts(from).some((source) => !compare(source, goal).length);
      return verdict(parts(to).every(isMet));
    }
    if (isComputed(old) || isComputed(now)) return this.#computed(old, now, path);
    if (isClass(old) || isClass(now)) return this.#instances(old, now, direction, path);
    if (isForeign(old) && isForeign(now)) return this.#foreign(old, now, direction, path);
    if (isStructure(old) && isStructure(now)) return this.#structures(old, now, direction, path);
    return verdict(isMissing(to) ? isMissing(from) : checker.isTypeAssignableTo(from, to));
  }

  #unions(from, to, compare) {
    const found = [];
    for (const source of members(from)) {
      const results = members(to).map((goal) => [goal, compare(source, goal)]);
      if (results.some(([, violations]) => !violations.length)) continue;
      const similar = results.filter(([goal]) => isStructure(goal) && isStructure(source));
      if (similar.length !== 1) return null;
      found.push(...similar[0][1]);
    }
    return found;
  }

  /** A changed computation is rejected even if it is compatible, because that is undecidable. */
  #computed(old, now, path) {
    if (!isComputed(old) || !isComputed(now)) return null;
    if (definition(old) !== definition(now)) {
      return [`${old.aliasSymbol?.name ?? path}: the definition of a computed type changed`];
    }
    const [before, after] = [old, now].map((it) => it.aliasTypeArguments ?? []);
    return before.flatMap((it, at) => this.#both(it, after[at], path));
  }

  #both(old, now, path) {
    return [INPUT, OUTPUT].flatMap((direction) => this.#types(old, now, direction, path));
  }

  /** Compares the type arguments. `modules` compares the members of each class once. */
  #instances(old, now, direction, path) {
    if (!isClass(old) || !isClass(now)) return null;
    const exported = this.#counterparts.get(old.target);
    if (exported ? exported !== now.target : old.symbol.name !== now.symbol.name) return null;
    this.#classes.set(old.target, now.target);
    const [before, after] = [old, now].map(checker.getTypeArguments);
    return (old.target.typeParameters ?? []).flatMap((parameter, at) => {
      if (!after[at]) return [];
      const variance = modifiers(parameter.symbol) & (ModifierFlags.In | ModifierFlags.Out);
      const pair = [before[at], after[at]];
      if (variance === ModifierFlags.Out) return this.#types(...pair, direction, path);
      if (variance === ModifierFlags.In) return this.#types(...pair, flip(direction), path);
      return this.#both(...pair, path);
    });
  }

  #foreign(old, now, direction, path) {
    const [from, to] = order(old, now, direction);
    const viewsArray = checker.isArrayType(from) && to.symbol?.name === 'ReadonlyArray';
    if (old.target && (old.target === now.target || viewsArray)) {
      const [before, after] = [old, now].map(checker.getTypeArguments);
      return (old.target.typeParameters ?? [])
        .flatMap((_, at) => this.#types(before[at], after[at], direction, path));
    }
    return checker.isTypeAssignableTo(from, to) ? [] : null;
  }

  #structures(old, now, direction, path) {
    const [before, after] = [old, now].map(properties);
    const pathOf = (name) => (path ? `${path}.${name}` : name);
    const found = [];
    for (const [name, was] of before) {
      const is = after.get(name);
      const report = (message) => found.push(`${pathOf(name)}: ${message}`);
      if (!is) {
        report('removed');
        continue;
      }
      if (direction === INPUT && isOptional(was) && !isOptional(is)) report('now required');
      if (direction === OUTPUT && !isOptional(was) && isOptional(is)) report('now optional');
      if (!isReadonly(was) && isReadonly(is)) report('now readonly');
      const types = [was, is].map(checker.getTypeOfSymbol);
      found.push(...this.#types(...types, direction, pathOf(name)));
      const isField = isClass(old) && was.flags & SymbolFlags.Property;
      if (isField && !isReadonly(was)) found.push(...this.#types(...types, INPUT, pathOf(name)));
    }
    for (const [name, is] of direction === INPUT ? after : []) {
      if (!before.has(name) && !isOptional(is)) found.push(`${pathOf(name)}: new required key`);
    }
    for (const was of checker.getIndexInfosOfType(old)) {
      const is = checker.getIndexInfosOfType(now).find((it) => it.keyType === was.keyType);
      const key = `${path}[${text(was.keyType)}]`;
      if (direction === OUTPUT && is?.isReadonly && !was.isReadonly) {
        found.push(`${key}: now readonly`);
      }
      found.push(...(is ? this.#types(was.type, is.type, direction, key) : [`${key}: removed`]));
    }
    for (const kind of [SignatureKind.Call, SignatureKind.Construct]) {
      const signatures = [old, now]
        .map((it) => checker.getSignaturesOfType(it, kind).filter(isPublic));
      found.push(...this.#overloads(...signatures, direction, path));
    }
    return found;
  }

  /** A call selects the first overload that accepts it, so that one must have the right result. */
  #overloads(old, now, direction, path) {
    const [offered, needed] = order(old, now, direction);
    return needed.flatMap((goal) => {
      const results = offered
        .map((source) => this.#signatures(...order(source, goal, direction), direction, path));
      if (!results.length) return [`${path}: ${direction === INPUT ? 'must be' : 'not'} callable`];
      const accepting = results.find((it) => !it.call.length);
      if (accepting) return accepting.result;
      const all = results.map((it) => [...it.call, ...it.result]);
      return all.reduce((best, it) => (it.length < best.length ? it : best));
    });
  }

  #signatures(old, now, direction, path) {
    const [callee, caller] = order(old, now, direction);
    const call = direction === OUTPUT || old.typeParameters
      ? this.#typeParameters(old.typeParameters, now.typeParameters, path)
      : [];
    if (requiredCount(callee) > requiredCount(caller)) {
      call.push(`${path}: ${direction === OUTPUT ? 'needs more' : 'receives fewer'} arguments`);
    }
    if (callee.thisParameter && !caller.thisParameter) call.push(`${path}: changed its \`this\``);
    for (let at = 0; at < Math.max(old.parameters.length, now.parameters.length); at++) {
      const [was, is] = [old, now].map((it) => it.parameters[at]);
      const where = `${path}(${(was ?? is).name})`;
      if (was && is && isRest(was) === isRest(is)) {
        const types = [was, is].map(checker.getTypeOfSymbol);
        call.push(...this.#types(...types, flip(direction), where));
      } else if (was) {
        call.push(`${where}: ${is ? 'changed to or from a rest parameter' : 'removed'}`);
      } else if (isRest(is) && !checker.isArrayType(checker.getTypeOfSymbol(is))) {
        call.push(`${where}: new rest parameter that can be required`);
      }
    }
    const isIgnored = caller.getReturnType().flags & TypeFlags.Void;
    const results = [old, now].map((it) => it.getReturnType());
    return { call, result: isIgnored ? [] : this.#types(...results, direction, `${path}()`) };
  }

  /** Pairs type parameters by position, as explicit type arguments do. */
  #typeParameters(old = [], now = [], path) {
    old.forEach((was, at) => this.#counterparts.set(was, now[at]));
    const found = now.slice(old.length).filter((it) => !it.getDefault())
      .map((it) => `${path}<${it.symbol.name}>: new type parameter without a default`);
    for (const [at, was] of old.entries()) {
      const [is, where] = [now[at], `${path}<${was.symbol.name}>`];
      if (!is) return [...found, `${where}: removed`];
      const bounds = [was, is].map((it) => it.getConstraint() ?? checker.getUnknownType());
      found.push(...this.#types(...bounds, INPUT, where));
      const [before, after] = [was, is].map((it) => it.getDefault());
      if (before && (!after || this.#both(before, after, where).length)) {
        found.push(`${where}: changed its default`);
      }
      const changed = modifiers(was.symbol) ^ modifiers(is.symbol);
      if (changed & ModifierFlags.Const) found.push(`${where}: gained or lost \`const\``);
    }
    return found;
  }
}

function isPublic({ declaration }) {
  return !declaration ||
    !(ts.getCombinedModifierFlags(declaration) & ModifierFlags.NonPublicAccessibilityModifier);
}

function parameterNodes(symbol) {
  const isGeneric = (node) => node.typeParameters && !ts.isFunctionLike(node);
  return symbol.declarations?.find(isGeneric)?.typeParameters ?? [];
}

function declaredParameters(symbol) {
  return parameterNodes(symbol).map((node) => checker.getTypeAtLocation(node));
}

/** Maps each probe to whether its parameter is covariant, and whether it is contravariant. */
function variances(file) {
  const alias = program.getSourceFile(probesOf(file)).statements[1];
  return new Map(alias.type.members.map((member) => {
    const [narrow, wide] = member.type.elements.map(checker.getTypeFromTypeNode);
    const holds = [[narrow, wide], [wide, narrow]].map((it) => checker.isTypeAssignableTo(...it));
    return [member.name.text, holds];
  }));
}

function violations(old, now) {
  const found = new Comparison().modules(...[old, now].map((it) => program.getSourceFile(it)));
  const current = variances(now);
  for (const [name, holds] of variances(old)) {
    ['covariant', 'contravariant'].forEach((variance, at) => {
      const isLost = holds[at] && current.get(name)?.[at] === false;
      if (isLost) found.push(`${name} is no longer ${variance}`);
    });
  }
  return [...new Set(found)].sort();
}

// An unresolved type would be `any`, and so compatible with everything.
const ownFiles = program.getSourceFiles().filter((it) => it.isDeclarationFile && isOwnFile(it));
const errors = [
  ...program.getOptionsDiagnostics(),
  ...ownFiles.flatMap((file) => [
    ...program.getSyntacticDiagnostics(file), ...program.getSemanticDiagnostics(file),
  ]),
];
if (errors.length) {
  console.error(ts.formatDiagnostics(errors, host));
  process.exit(2);
}
const results = files.flatMap((old, at) => (at % 2 ? [] : [violations(old, files[at + 1])]));
console.log(JSON.stringify(results));
